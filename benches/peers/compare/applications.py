"""Logs, waits and expiry, under the Go program in tests/clients/go/load."""

import json
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import mean

from compare import cases, programs
from compare.cases import Case
from compare.go_load import Servers
from compare.sample import FROM_RESPONSE, Load, Sample, milliseconds, with_cpu
from harness.cluster import Cluster
from harness.process import Process
from harness.usage import counter, cpu_seconds
from harness.wait import wait_for

TTL = "2s"
# Nodes count as quiet if together they use less than this share of a core for so many seconds.
QUIET_SHARE = 0.25
QUIET_S = 0.5
# `expire-disk` reports the mean disk use in each of so many parts of a run.
DISK_PARTS = 4
# The notes for the program's figures.
NOTES = {
    "response_p50_ms": FROM_RESPONSE[0],
    "response_p99_ms": FROM_RESPONSE[1],
    "rerun_p50_ms": "until the function runs again: p50 {:.2f} ms",
    "rerun_p99_ms": "and p99 {:.2f} ms",
    "runs_per_job": "{:.2f} runs/job",
    "deleted_percent": "{:.2f} % deleted within 10 s",
    "deletion_p99_ms": "p99 of that delay {:,.0f} ms",
}


@dataclass(frozen=True)
class Application:
    """A `Load` of one of `cases.APPLICATIONS`, or of one of `cases.CONTROLS` on the same nodes."""

    nodes: Cluster
    servers: Servers
    case: Case
    work: str
    # The memory of one waiter. Only the first run shows it, because a node keeps memory that it has freed.
    waiter_kib: list[float] = field(default_factory=list)

    def __call__(self, seconds: float) -> Sample:
        match self.work:
            case cases.NOTIFY:
                return self._notify(seconds)
            case cases.BESIDE_WAITERS:
                return self._beside_waiters(seconds)
            case cases.EXPIRE_DISK:
                return self._watch_disks(seconds)
            case cases.EXPIRE:
                # The CPU time would include the first puts and the feed.
                return replace(self._run(self.servers, "expire", seconds, "-ttl", TTL), cpu_s=0)
            case cases.PLAIN_PUT:
                return self._run(self.servers, "insert", seconds)
        return self._run(self.servers, self.work, seconds)

    def _run(self, servers: Servers, action: str, seconds: float, *flags: object) -> Sample:
        def load(seconds: float) -> Sample:
            common = ["-workers", self.case.workers, "-pause", f"{self.case.gap}ms", "-duration", milliseconds(seconds)]
            report = servers.run(action, *common, *flags)
            figures = report.get("figures", {})
            more = {note: figures[name] for name, note in NOTES.items() if name in figures}
            return Sample(report["operations"], report["per_s"], 0, report["p50_ms"], report["p99_ms"], more=more)

        return with_cpu(servers.pids, load)(seconds)

    def _notify(self, seconds: float) -> Sample:
        """As with etcd, the writer is at the leader, and `spread` moves the waiter to a follower."""
        leader = self.nodes.addresses[self.nodes.leader_of(b"notify")]
        followers = [address for address in self.nodes.addresses.values() if address != leader]
        endpoints = ",".join([leader, *followers[: self.case.spread]])
        return self._run(replace(self.servers, endpoints=endpoints), "notify", seconds)

    def _beside_waiters(self, seconds: float) -> Sample:
        pids = self.servers.pids
        if not self.waiter_kib:
            self._run(self.servers, "insert", 1)
        command = [programs.go_load(), "idle", "-endpoints", self.servers.endpoints, "-workers", "256"]
        command += ["-keys", str(self.case.waiters * len(pids)), "-log", str(self.servers.directory / "client-go.log")]
        before = _rss_kib(pids)
        with Process(command, self.servers.directory / "idle.log") as waiters:

            def are_waiting() -> bool:
                waiters.check_running()
                return "waiting\n" in waiters.output()

            wait_for("the waiters to start", are_waiting)
            _wait_until_quiet([*pids, waiters.pid])
            if not self.waiter_kib:
                growth = max(now - then for now, then in zip(_rss_kib(pids), before, strict=True))
                self.waiter_kib.append(growth / self.case.waiters)
            sample = self._run(self.servers, "insert", seconds)
            needless = json.loads(waiters.finish().splitlines()[-1])["figures"]["needless_runs"]
        _wait_until_quiet(pids)
        return replace(sample, more={"{:.1f} KiB/waiter": self.waiter_kib[0], "{:,.0f} needless runs": needless})

    def _watch_disks(self, seconds: float) -> Sample:
        self.nodes.ask("config", "set", "gc_life_time", "1s")
        used: list[float] = []
        with ThreadPoolExecutor() as threads:
            flags = ("-ttl", TTL, "-value", self.case.kib * 1024)
            load = threads.submit(self._run, self.servers, "insert", seconds, *flags)
            while not wait([load], timeout=seconds / (20 * DISK_PARTS)).done:
                used.append(max(_disk_mib(self.nodes.directory / f"node{store}") for store in self.nodes.nodes))
        sample = load.result()
        print(f"  MiB on the fullest node: {' '.join(f'{it:.0f}' for it in used)}", file=sys.stderr)
        return replace(sample, more={"{:,.0f} MiB written": sample.ops * self.case.kib / 1024} | disk_notes(used))


def control(load: Load, work: str) -> Load:
    """Another load on the same nodes."""
    assert isinstance(load, Application), "only these workloads have controls"
    return replace(load, work=work)


def disk_notes(used: Sequence[float]) -> dict[str, float]:
    """The mean of the samples in each quarter of a run."""
    bounds = [len(used) * part // DISK_PARTS for part in range(DISK_PARTS + 1)]
    return {f"{{:,.0f}} MiB in quarter {at + 1}": mean(used[bounds[at] : bounds[at + 1]]) for at in range(DISK_PARTS)}


def _rss_kib(pids: Sequence[int]) -> list[int]:
    return [counter(pid, "status", "VmRSS") for pid in pids]


def _disk_mib(directory: Path) -> float:
    # du fails if the node deletes a file meanwhile, but still prints the total.
    output = subprocess.run(["du", "-sk", directory], capture_output=True, text=True, check=False).stdout
    return int(output.split()[0]) / 1024


def _wait_until_quiet(pids: Sequence[int]) -> None:
    def is_quiet() -> bool:
        before = cpu_seconds(pids)
        time.sleep(QUIET_S)
        return cpu_seconds(pids) - before < QUIET_SHARE * QUIET_S

    wait_for("the nodes to be quiet", is_quiet, interval=0)
