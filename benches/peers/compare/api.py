"""Any server of the etcd v3 API under the clientv3 program in etcd/client."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Protocol

from compare import programs
from compare.cases import BULK, Case
from compare.sample import (
    FROM_RESPONSE,
    Load,
    Sample,
    from_report,
    milliseconds,
    report_of,
    with_cpu,
    without_setup_cpu,
)


class Servers(Protocol):
    """The nodes of a cluster. All lists are in the same order."""

    def client_addresses(self) -> Sequence[str]: ...

    def pids(self) -> Sequence[int]: ...

    def revive(self, index: int) -> None:
        """Start a node that was killed, and wait until all nodes serve."""


def run(servers: Servers, case: Case, workload: str, *flags: str) -> Any:
    """Run the client once. `flags` override those of the case."""
    command = [programs.etcd_client(), f"-endpoints={','.join(servers.client_addresses())}"]
    command += [f"-workers={case.workers}", f"-keys={case.keys}", f"-spread={bool(case.spread)}"]
    return report_of([*command, *flags, workload])


def load(servers: Servers, case: Case) -> Load:
    workload = case.work.removeprefix("api-")
    if workload == "failover":
        return lambda _: _fail_over(servers, case)
    if workload in ("swap", "get", "count", "list", "pages"):
        run(servers, case, "fill")
    if case.work in BULK:
        return lambda _: from_report(run(servers, case, workload))

    def timed(seconds: float) -> Sample:
        report = run(servers, case, workload, f"-duration={milliseconds(seconds)}")
        sample = from_report(report)
        if workload == "watch":
            more = {
                "from the request: p50 {:.2f} ms": report["request_p50_ms"],
                "p99 {:.2f} ms": report["request_p99_ms"],
            }
            return replace(sample, more=more)
        return sample

    measured = with_cpu(servers.pids(), timed)
    # `swap` first lists all keys.
    return without_setup_cpu(measured) if workload == "swap" else measured


def notifications(servers: Servers, case: Case) -> Load:
    """The counterpart of Cribwork's `notify`: one watcher, and latencies from the put's request."""

    def timed(seconds: float) -> Sample:
        report = run(servers, case, "watch", "-workers=1", f"-pause={case.gap}ms", f"-duration={milliseconds(seconds)}")
        more = dict(zip(FROM_RESPONSE, (report["p50_ms"], report["p99_ms"]), strict=True))
        return replace(from_report(report), p50_ms=report["request_p50_ms"], p99_ms=report["request_p99_ms"], more=more)

    return with_cpu(servers.pids(), timed)


def _fail_over(servers: Servers, case: Case) -> Sample:
    report = run(servers, case, "failover", f"-pids={','.join(map(str, servers.pids()))}")
    servers.revive(report["killed"])
    return Sample(1, report["ops_per_s"], p50_ms=report["p50_ms"], peaks={"longest {:,.0f} ms": report["p50_ms"]})
