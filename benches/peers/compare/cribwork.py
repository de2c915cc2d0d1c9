"""Cribwork nodes under `cribwork workload`, the Go load or go-ycsb."""

import os
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Any

from compare import applications, go_load, namespace, waking, ycsb
from compare.cases import (
    API,
    APPLICATIONS,
    BANK,
    BASELINE,
    CLIENT_GO,
    GO_FAILOVER,
    GO_LOADS,
    NATIVE_LOADS,
    ON_NEW_CLUSTER,
    SCAN,
    WAKE,
    YCSB,
    Case,
)
from compare.relay import delayed
from compare.sample import Load, Sample, from_report, milliseconds, report_of, with_cpu, without_setup_cpu
from harness.cluster import Cluster, started
from harness.usage import cpu_seconds, peak_rss_mib

# `sustained` writes in slices, and reports the rate of the last few.
SLICE_S = 10
LAST_SLICES = 3
# The counters that `Nodes.work` adds up, by the format of their notes.
WORK = {
    "{:.2f} Raft rounds/op": "cribwork_raft_rounds_total",
    "{:.2f} fsyncs/op": "cribwork_log_fsyncs_total",
    "{:.1f} requests/op": "cribwork_kv_requests_total",
}


class Nodes(Cluster):
    """A cluster whose nodes may advertise other addresses than those they listen on."""

    def __init__(self, directory: Path, binary: str, count: int) -> None:
        super().__init__(directory, binary, range(1, count + 1))
        self._advertised = dict(self.addresses)

    def advertise(self, addresses: Sequence[str]) -> None:
        self._advertised = dict(zip(self.addresses, addresses, strict=True))
        self.endpoints = ",".join(addresses)

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*flags, "--advertise", self._advertised[store]])

    def pids(self) -> list[int]:
        return [node.pid for node in self.nodes.values()]

    def work(self) -> dict[str, float]:
        """What all nodes have done so far."""
        lines = [line for store in self.nodes for line in self.page(store, "/metrics")[1].splitlines()]
        return {note: _total(lines, metric) for note, metric in WORK.items()}

    def workload(self, name: str, case: Case, seconds: float, *flags: object) -> Any:
        command: list[object] = [self._binary, "workload", name, "--endpoints", self.endpoints, "--output", "json"]
        command += ["--workers", case.workers, "--ranges", case.ranges, "--duration", milliseconds(seconds)]
        return report_of([*command, *flags])


def _total(lines: Sequence[str], metric: str) -> float:
    return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{metric} ", f"{metric}{{")))


@contextmanager
def _running(binary: str, case: Case, directory: Path) -> Iterator[Nodes]:
    nodes = Nodes(directory, binary, case.nodes)
    with delayed(list(nodes.addresses.values()), case.rtt, directory) as addresses:
        nodes.advertise(addresses)
        with started(nodes, flags=case.node_flags()):
            yield nodes
    for store in nodes.addresses:
        shutil.rmtree(directory / f"node{store}")
    # A disk that discards the freed blocks would otherwise stall the next run.
    os.sync()


@contextmanager
def start(binary: str, case: Case, directory: Path) -> Iterator[Load]:
    if case.work in API:
        with namespace.start(binary, case, directory) as load:
            yield load
    elif case.work in ON_NEW_CLUSTER:

        def on_new_cluster(_: float) -> Sample:
            with _running(binary, case, directory) as nodes:
                return {"sustained": _sustain, "presplit": _presplit, GO_FAILOVER: _fail_over}[case.work](nodes, case)

        yield on_new_cluster
    elif case.work in (*GO_LOADS, *APPLICATIONS):
        with _running(binary, case, directory) as nodes:
            servers = _split_for_go(nodes, case)
            if case.work in APPLICATIONS:
                yield applications.Application(nodes, servers, case, case.work)
            else:
                yield go_load.prepare(servers, case, go_load.OWN_CLIENT if case.work in NATIVE_LOADS else CLIENT_GO)
    else:
        with _running(binary, case, directory) as nodes:
            load = with_cpu(nodes.pids(), _load(nodes, case))
            # `workload kv` writes all keys before it reads. A bank's setup and audit would pull a CPU ratio towards 1.
            if case.work == "get" or (case.work in BANK and BASELINE in case.peers):
                load = without_setup_cpu(load)
            yield waking.after_quiescence(nodes, case, load) if case.work == WAKE else load


def _split_for_go(nodes: Nodes, case: Case) -> go_load.Servers:
    """The Go program uses the keys of `workload bank`, which splits the ranges and balances the leaders."""
    nodes.workload("bank", case, 0.1)
    return go_load.Servers(nodes.endpoints, nodes.pids(), nodes.directory, nodes.work)


def _fail_over(nodes: Nodes, case: Case) -> Sample:
    """Kill a node that leads ranges. It does not lead the placement driver, just as TiKV's PD stays up."""
    servers = _split_for_go(nodes, case)
    leaders = {it["leader_store"] for it in nodes.ask("ranges")} & set(nodes.nodes)
    store = min(leaders - {nodes.placement_leader()} or leaders)
    sample = go_load.fail_over(servers, case, nodes.nodes[store].pid)
    nodes.stop(store)
    return sample


def _load(nodes: Nodes, case: Case) -> Load:
    if case.work in YCSB:
        nodes.split(*ycsb.split_keys(case.ranges))
        return ycsb.prepare(case, ["db=tikv", "tikv.type=raw", f"tikv.pd={nodes.endpoints}"])
    if case.work == SCAN:
        # A workload that only reads writes all its keys first.
        nodes.workload("kv", case, 0.1, "--keys", case.keys, "--value-size", "1KiB", "--read-percent", 100)
        return lambda seconds: _scan(nodes, seconds)
    flags: list[object]
    if case.work in BANK:
        name, flags = "bank", ["--mode", BANK[case.work], "--accounts", case.accounts]
        flags += ["--isolation", "serializable", "--receipts", "off"]
    else:
        name, flags = "kv", ["--keys", case.keys, "--read-percent", 100 if case.work == "get" else 0]
    return lambda seconds: from_report(nodes.workload(name, case, seconds, *flags))


def _scan(nodes: Nodes, seconds: float) -> Sample:
    """Count all rows again and again. An operation is one row."""
    begun, rows = time.monotonic(), 0
    while time.monotonic() < begun + seconds:
        rows += nodes.ask("kv", "scan", "", "", "--count")["count"]
    return Sample(rows, rows / (time.monotonic() - begun))


def _sustain(nodes: Nodes, case: Case) -> Sample:
    """Write values at keys that almost never repeat. The cluster splits by size."""
    slices: list[Any] = []
    ops, rss_mib = 0, 0.0
    flags = ("--keys", 10**8, "--value-size", f"{case.kib}KiB")
    while ops * case.kib < case.mib * 1024:
        report = nodes.workload("kv", replace(case, ranges=1), SLICE_S, *flags)
        slices.append(report)
        ops, rss_mib = ops + report["ops"], max(map(peak_rss_mib, nodes.pids()))
        speed = f"{report['ops_per_s']:,.0f}/s, longest stall {report['max_gap_ms']:,.0f} ms"
        print(f"  {ops * case.kib // 1024:,} MiB: {speed}, peak RSS {rss_mib:,.0f} MiB", file=sys.stderr)
    first, last = slices[:LAST_SLICES], slices[-LAST_SLICES:]
    return Sample(
        ops=ops,
        ops_per_s=_rate(last),
        errors=sum(report["errors"] for report in slices),
        p50_ms=median(report["p50_ms"] for report in last),
        p99_ms=median(report["p99_ms"] for report in last),
        cpu_s=cpu_seconds(nodes.pids()),
        more={
            "longest stall {:,.0f} ms": max(report["max_gap_ms"] for report in slices),
            "peak RSS {:,.0f} MiB": rss_mib,
            "{:.2f} of the first rate": _rate(last) / _rate(first),
            "{:.2f} bytes written for each": sum(map(_written_bytes, nodes.pids()))
            / (ops * case.kib * 1024 * case.nodes),
        },
    )


def _rate(slices: Sequence[Any]) -> float:
    return float(sum(report["ops"] for report in slices) / sum(report["duration_s"] for report in slices))


def _written_bytes(pid: int) -> int:
    """What a process has written to files."""
    counts = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counts["write_bytes"])


def _presplit(nodes: Nodes, case: Case) -> Sample:
    """Time a workload's setup, which splits its keys and waits for balanced leaders. An operation is one new range."""
    begun = time.monotonic()
    nodes.workload("kv", replace(case, workers=1), 0.1)
    seconds = time.monotonic() - begun
    ranges = len(nodes.ask("ranges")) - 1
    return Sample(ranges, ranges / seconds, cpu_s=cpu_seconds(nodes.pids()), more={"{:,.1f} s": seconds})
