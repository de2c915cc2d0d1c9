"""Transfers and orders from the Go program in tests/clients/go/load, which runs on Cribwork and on TiKV."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from compare import programs
from compare.cases import BASELINE, CLIENT_GO, GO_TRANSFER, Case
from compare.sample import RETRIES, Load, Sample, milliseconds, report_of, with_cpu, without_setup_cpu

# The program's name for Cribwork's Go client.
OWN_CLIENT = "cribwork"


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
class Orders:
    """A `Load` of orders."""

    servers: Servers
    case: Case
    client: str

    def __call__(self, seconds: float) -> Sample:
        before = self.servers.work()
        sample = with_cpu(self.servers.pids, self._run)(seconds)
        work = {note: (total - before[note]) / sample.ops for note, total in self.servers.work().items()}
        return replace(sample, more=sample.more | work)

    def _run(self, seconds: float) -> Sample:
        return _timed(self.servers, self.case, seconds, "order", "-client", self.client)


def prepare(servers: Servers, case: Case, client: str) -> Load:
    """Write the rows that the case reads. The ranges must have been split."""
    if case.work != GO_TRANSFER:
        servers.run("stock")
        return Orders(servers, case, client)
    load = with_cpu(servers.pids, lambda seconds: _timed(servers, case, seconds, "transfer", "-keys", case.accounts))
    # A bank's setup and audit would pull a CPU ratio towards 1.
    return without_setup_cpu(load) if BASELINE in case.peers else load


def through_client_go(load: Load) -> Load:
    """The same orders on the same servers."""
    assert isinstance(load, Orders), "only orders have this peer"
    return replace(load, client=CLIENT_GO)


def _timed(servers: Servers, case: Case, seconds: float, action: str, *flags: object) -> Sample:
    report = servers.run(action, *flags, "-workers", case.workers, "-duration", milliseconds(seconds))
    ops = report["operations"]
    more = {RETRIES: report.get("conflicts", 0) / ops}
    return Sample(ops, report["per_s"], p50_ms=report.get("p50_ms"), p99_ms=report.get("p99_ms"), more=more)
