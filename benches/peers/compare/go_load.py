"""Loads from the Go program in tests/clients/go/load, which runs on Cribwork and on TiKV."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from compare import cases, programs
from compare.cases import CLIENT_GO, Case
from compare.sample import RETRIES, Load, Sample, milliseconds, report_of, with_cpu, without_setup_cpu
from harness.usage import peak_rss_mib

# The program's name for Cribwork's Go client.
OWN_CLIENT = "cribwork"
PEAK_RSS = "peak RSS of all servers {:,.0f} MiB"
FILL_BATCH = 256
# Longer than any fill takes.
FILL_DURATION = "30m"


@dataclass(frozen=True)
class Servers:
    endpoints: str
    pids: Sequence[int]
    # Where client-go's log goes.
    directory: Path
    # Returns the servers' counters, by the format of a note that shows their increase for each operation.
    work: Callable[[], dict[str, float]] = dict

    def run(self, action: str, *flags: object) -> Any:
        log = self.directory / "client-go.log"
        return report_of([programs.go_load(), action, "-endpoints", self.endpoints, "-log", log, *flags])


@dataclass(frozen=True)
class Workload:
    """A `Load` of one of `cases.GO_LOADS`."""

    servers: Servers
    case: Case
    client: str

    def __call__(self, seconds: float) -> Sample:
        is_order = _action(self.case) == "order"
        load = with_cpu(self.servers.pids, self._run)
        # A bank's setup and audit would pull a CPU ratio towards 1.
        if cases.BASELINE in self.case.peers and not is_order:
            load = without_setup_cpu(load)
        before = self.servers.work() if is_order else {}
        sample = load(seconds)
        after = self.servers.work() if is_order else {}
        work = {note: (total - before[note]) / sample.ops for note, total in after.items()}
        return replace(sample, more=sample.more | work, peaks={PEAK_RSS: sum(map(peak_rss_mib, self.servers.pids))})

    def _run(self, seconds: float) -> Sample:
        flags = ["-client", self.client, "-workers", self.case.workers, "-duration", milliseconds(seconds)]
        report = self.servers.run(_action(self.case), *_rows(self.case), *flags)
        ops = report["operations"]
        more = {} if self.case.work in cases.RAW_LOADS else {RETRIES: report.get("conflicts", 0) / ops}
        return Sample(ops, report["per_s"], p50_ms=report.get("p50_ms"), p99_ms=report.get("p99_ms"), more=more)


def prepare(servers: Servers, case: Case, client: str) -> Load:
    """Write the rows that the case reads. The ranges must have been split."""
    if _action(case) == "order":
        servers.run("stock")
    elif case.work in (cases.GO_GET, cases.GO_SCAN):
        servers.run("fill", *_rows(case), "-batch", FILL_BATCH, "-duration", FILL_DURATION)
    return Workload(servers, case, client)


def through_client_go(load: Load) -> Load:
    """The same work on the same servers."""
    assert isinstance(load, Workload), "only the Go loads have this peer"
    return replace(load, client=CLIENT_GO)


def fail_over(servers: Servers, case: Case, pid: int) -> Sample:
    """Kill a server, and wait until every range accepts a put."""
    report = servers.run("failover", "-keys", case.ranges, "-pid", pid)
    return Sample(1, report["per_s"], p50_ms=report["p50_ms"], peaks={"longest {:,.0f} ms": report["p50_ms"]})


def _action(case: Case) -> str:
    return case.work.removeprefix("go-").removeprefix("native-")


def _rows(case: Case) -> list[object]:
    """The flags that select the keys."""
    if case.work in cases.RAW_LOADS:
        return ["-shape", "spread", "-keys", case.keys]
    return ["-keys", case.accounts] if case.work in cases.WITH_ACCOUNTS else []
