"""The first puts after a cluster's ranges have quiesced, compared with the next ones."""

import http.client
import re
import time
from contextlib import closing
from dataclasses import replace

from compare.cases import Case
from compare.sample import Load, Sample
from harness.cluster import Cluster
from harness.wait import PATIENCE, wait_for

# The length of both windows. A longer one would dilute the cost of waking.
WINDOW_S = 3
# The share of the replicas that may stay active. The placement range always does, and background work wakes others.
ACTIVE_SHARE = 0.02
# A node learns a new setting from the response to its next heartbeat.
SETTING_DELAY_S = 2


def after_quiescence(nodes: Cluster, case: Case, puts: Load) -> Load:
    """Each run returns the first window, and notes how it compares with the second.

    Each window is a new process, whose setup fills its route cache and wakes no range.
    """
    puts(WINDOW_S)
    idle_since = time.monotonic()

    def load(_: float) -> Sample:
        nonlocal idle_since
        if case.pause:
            time.sleep(max(0.0, idle_since + case.pause - time.monotonic()))
        else:
            _quiesce(nodes, case)
        active = _active_replicas(nodes)
        first, second = puts(WINDOW_S), puts(WINDOW_S)
        idle_since = time.monotonic()
        more = {
            f"{{:.2f}} of the next {WINDOW_S} s": first.ops_per_s / second.ops_per_s,
            "which ran at {:,.0f}/s": second.ops_per_s,
            "{:,.0f} replicas active before": active,
        }
        return replace(first, errors=first.errors + second.errors, more=more)

    return load


def _quiesce(nodes: Cluster, case: Case) -> None:
    """The setting returns to its default, because ranges would otherwise quiesce between two puts."""
    default = nodes.ask("config", "get", "cold_after")[0]["value"]
    nodes.ask("config", "set", "cold_after", "1s")
    most = len(nodes.nodes) * (1 + case.ranges * ACTIVE_SHARE)
    wait_for("the replicas to quiesce", lambda: _active_replicas(nodes) <= most, interval=0.25)
    nodes.ask("config", "set", "cold_after", default)
    time.sleep(SETTING_DELAY_S)


def _active_replicas(nodes: Cluster) -> float:
    total = 0.0
    for store in nodes.nodes:
        with closing(http.client.HTTPConnection(nodes.http_address(store), timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        total += float(re.findall(r"^cribwork_raft_live_replicas (\S+)", metrics, re.MULTILINE)[0])
    return total
