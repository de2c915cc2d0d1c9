"""A release's own `workload bank` and `workload register`, run around each step of an upgrade."""

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event
from typing import Any

from harness.cluster import Cluster
from harness.process import environment
from harness.wait import wait_for

WORKLOADS = {"bank": ["--accounts", "100"], "register": []}
# The workloads leave splitting to the gate, because after splitting they wait up to 10 s for even leaders.
BOUNDS = (b"bank", b"bank\x80", b"wreg", b"wreg\x80")
# A workload checks its history when it ends, and cannot be ended early. So it runs in rounds of this length.
ROUND = "5s"
# A workload logs an unknown outcome only at this level.
LOG_LEVEL = "warn,cribwork_workload=info"
ERRORS_SHOWN = 5
# The client of 140a897 reports an unknown outcome if it cannot connect, although it has sent nothing. A stopped node
# cannot prevent that, so the gate does not count it. A transfer still counts: an earlier attempt may have been sent.
NEVER_SENT = re.compile(r"raw compare and swap: outcome unknown: .*Transport, ConnectError\(")


def _rounds(command: list[str], loading: Event, done: Event) -> list[Any]:
    """Repeat a workload until `done` is set, and return its reports. Raise an error if one of its checks fails."""
    reports = []
    try:
        while not done.is_set():
            with subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment()
            ) as child:
                lines = []
                for line in child.stdout or ():
                    lines.append(line)
                    # Progress lines begin once the set-up is over.
                    if " ops, " in line:
                        loading.set()
            if child.returncode != 0:
                raise AssertionError(f"{' '.join(command)} exited with {child.returncode}:\n{''.join(lines)}")
            # Notes and warnings on stderr may be JSON too.
            documents = (json.loads(line) for line in lines if line.startswith("{"))
            reports.append(report := next(document for document in documents if "workload" in document))
            unknown = [line for line in lines if "is unknown" in line]
            report["unknown"] -= sum(bool(NEVER_SENT.search(line)) for line in unknown)
            for line in [*unknown, *(line for line in lines if "an operation failed" in line)][:ERRORS_SHOWN]:
                print(line, end="")
    finally:
        loading.set()
    return reports


@contextmanager
def under_load(cluster: Cluster, binary: str) -> Iterator[list[Any]]:
    """Run both workloads during the `with` block. The yielded list holds their reports afterwards."""
    reports: list[Any] = []
    done = Event()
    loading = {name: Event() for name in WORKLOADS}
    common = ["--endpoints", cluster.endpoints, "--output", "json", "--duration", ROUND, "--workers", "2"]
    common += ["--log-level", LOG_LEVEL]
    with ThreadPoolExecutor(len(WORKLOADS)) as threads:
        running = [
            threads.submit(_rounds, [binary, "workload", name, *flags, *common, "--ranges", "1"], loading[name], done)
            for name, flags in WORKLOADS.items()
        ]
        try:
            wait_for("the load to begin", lambda: all(event.is_set() for event in loading.values()))
            yield reports
        finally:
            done.set()
        for workload in running:
            reports += workload.result()
