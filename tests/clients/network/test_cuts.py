"""One link of three nodes is cut while clients reach all nodes, or a backup loses its node."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import combinations, pairwise, permutations
from pathlib import Path

import pytest

from feed.commands import unix_seconds
from harness.cluster import STORES, Cluster, started
from harness.process import Process, environment, run
from harness.wait import wait_for
from network.links import CuttableCluster, can_cut
from network.loads import clientv3, command, report, wait_for_second, workload

PAUSE_MAX = 10
# A cut lasts long enough to show a longer pause.
CUT_SECONDS = 15
CUTS = {f"{a}-to-{b}": [(a, b)] for a, b in permutations(STORES, 2)}
CUTS |= {f"{a}-and-{b}": [(a, b), (b, a)] for a, b in combinations(STORES, 2)}

pytestmark = pytest.mark.skipif(not can_cut(), reason="needs root, to give each node its own group")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CuttableCluster]:
    nodes = CuttableCluster(tmp_path)
    with started(nodes):
        nodes.wait_until_serving()
        yield nodes


def follow(cluster: Cluster, store: int) -> Process:
    flags = [f"--endpoints={cluster.addresses[store]}", "--prefix=bank", "--output=json"]
    return Process([os.environ["CRIBWORK"], "feed", "follow", *flags], cluster.directory / f"feed{store}.log")


def checkpoint(feed: Process) -> float:
    """Return the last checkpoint of a feed, or the end of a continuous backup, in Unix seconds; 0 without one."""
    feed.check_running()
    found = re.findall(r'"(?:checkpoint|timestamp)":"?(\d+)\D', feed.output())
    return unix_seconds(int(found[-1])) if found else 0


def longest_lag(feeds: list[Process], until: float) -> float:
    longest = 0.0
    while time.monotonic() < until:
        longest = max(longest, time.time() - min(map(checkpoint, feeds)))
        time.sleep(0.25)
    return longest


def longest_backup(cluster: Cluster, until: float) -> float:
    """Take a full backup and then increments, none of which may fail."""
    ends = [time.monotonic()]
    while ends[-1] < until:
        run(command(cluster, "backup", "create", str(cluster.directory / "backup")), cluster.directory / "backup.log")
        ends.append(time.monotonic())
    return max(end - start for start, end in pairwise(ends))


def named_links(cluster: Cluster) -> list[str]:
    health = subprocess.run(command(cluster, "health"), capture_output=True, env=environment(), check=False)
    return [it["subject"] for it in json.loads(health.stdout)["problems"] if it["kind"] == "link_cut"]


@pytest.mark.parametrize("name", CUTS)
def test_every_kind_of_call_goes_on(name: str, cluster: CuttableCluster) -> None:
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        bank = stack.enter_context(workload(cluster, "bank", CUT_SECONDS + 3, "--workers=2", "--ranges=6"))
        wait_for_second(bank, 1)
        writers = [stack.enter_context(clientv3(cluster, store, timeout=2)) for store in STORES]
        feeds = [stack.enter_context(follow(cluster, store)) for store in STORES]
        wait_for("the feeds to begin", lambda: all(map(checkpoint, feeds)))
        wait_for_second(bank, 3)
        with cluster.cut(CUTS[name]):
            until = time.monotonic() + CUT_SECONDS
            backups = thread.submit(longest_backup, cluster, until)
            pauses = {"feed": longest_lag(feeds, until), "backup": backups.result()}
            pauses["etcd"] = max(report(writer)["gap_ms"] for writer in writers) / 1000
            result = report(bank)
            pauses["bank"] = max(result["max_gap_ms"], result["max_range_gap_ms"]) / 1000
            print(f"cut {name}, longest pause:", ", ".join(f"{kind} {pause:.1f} s" for kind, pause in pauses.items()))
            assert result["ok"], result
            assert max(pauses.values()) <= PAUSE_MAX
            assert named_links(cluster) == ["link {}-{}".format(*CUTS[name][0])]
            (third,) = set(STORES) - set(CUTS[name][0])
            run(command(cluster, "can-stop", str(third)), cluster.directory / "can-stop.log", status=3)
    cluster.ask("health", "--wait")


@contextmanager
def lost(cluster: CuttableCluster, store: int, how: str) -> Iterator[None]:
    with ExitStack() as stack:
        if how == "isolated":
            stack.enter_context(cluster.cut(link for link in permutations(STORES, 2) if store in link))
        else:
            cluster.nodes[store].send(signal.SIGSTOP)
            stack.callback(cluster.nodes[store].send, signal.SIGCONT)
        yield


@pytest.mark.parametrize("how", ["isolated", "frozen"])
@pytest.mark.parametrize("keys", ["etcd", "all"])
def test_a_continuous_backup_leaves_a_lost_node(how: str, keys: str, cluster: CuttableCluster) -> None:
    """The node is the first endpoint and the placement leader, so every kind of call goes to it.

    If only etcd's keys change, the backup polls the namespaces, and so may notice the loss there before the feed does.
    """
    first, interval = cluster.placement_leader(), 1
    others = [store for store in STORES if store != first]
    cluster.endpoints = ",".join(cluster.addresses[store] for store in [first, *others])
    arguments = command(cluster, "backup", "follow", str(cluster.directory / "backup"), f"--interval={interval}s")
    with ExitStack() as stack:
        if keys == "all":
            wait_for_second(stack.enter_context(workload(cluster, "bank", 600, "--workers=2", "--ranges=6")), 1)
        stack.enter_context(clientv3(cluster, *others, timeout=2))
        backup = stack.enter_context(Process(arguments, cluster.directory / "backup.log"))
        wait_for("some increments", lambda: backup.output().count('"timestamp":') > 3)
        with lost(cluster, first, how):
            pause = longest_lag([backup], time.monotonic() + CUT_SECONDS) - interval
    print(f"store {first} {how}, longest pause of the backup: {pause:.1f} s")
    assert pause <= PAUSE_MAX
