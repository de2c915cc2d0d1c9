"""Cribwork nodes that serve an etcd namespace, and the case that fills it."""

import http.client
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from compare import api
from compare.cases import Case
from compare.sample import Load, Sample
from compare.table import CRIBWORK, Runs
from harness.cluster import Cluster, started
from harness.etcd import Endpoints, Gateway
from harness.ports import free_address
from harness.usage import peak_rss_mib
from harness.wait import PATIENCE, wait_for

MIB = 2**20
SLICE_MIB = 256
# Filling stops when less is free. Compactions need room, and so do the puts that follow.
RESERVE_MIB = 6 * 1024
COMPACTION_TIMEOUT_S = 1800


class Nodes(Cluster):
    def __init__(self, directory: Path, binary: str, case: Case) -> None:
        super().__init__(directory, binary, range(1, case.nodes + 1))
        self._ports = {store: free_address() for store in self.addresses}
        self._flags = case.node_flags()

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*flags, *self._flags, "--etcd-listen", self._ports[store]])

    def client_addresses(self) -> list[str]:
        return list(self._ports.values())

    def pids(self) -> list[int]:
        return [self.nodes[store].pid for store in self._ports]

    def is_compacting(self, store: int) -> bool:
        with closing(http.client.HTTPConnection(self.http_address(store), timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        (gauge,) = (line for line in lines if line.startswith("cribwork_rocksdb_running_compactions "))
        return float(gauge.split()[1]) > 0

    def revive(self, index: int) -> None:
        self.stop(index + 1)
        self.start(index + 1)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        super().wait_until_ready()
        for address in self._ports.values():
            wait_for(f"{address} to be healthy", Gateway(Endpoints((address,))).is_healthy)


@contextmanager
def start(binary: str, case: Case, directory: Path) -> Iterator[Load]:
    with started(nodes := Nodes(directory, binary, case)):
        yield api.load(nodes, case)


def measure_filled(binary: str, case: Case, directory: Path, runs: int, seconds: float) -> Runs:
    """Run puts before filling, directly after it, and when its compactions have finished.

    A second, empty cluster would suffer from the compactions of the full one.
    """
    with started(nodes := Nodes(directory, binary, case)):
        puts = api.load(nodes, replace(case, work="api-put"))

        def measure(notes: dict[str, float]) -> list[Sample]:
            return [replace(puts(seconds), more=notes, peaks=_memory(nodes)) for _ in range(runs)]

        puts(seconds)
        empty = measure({})
        filled = measure(_fill(nodes, case))
        compacted = measure(_wait_for_compactions(nodes))
        return {CRIBWORK: filled, "compacted": compacted, "empty": empty}


def _wait_for_compactions(nodes: Nodes) -> dict[str, float]:
    """Wait until no node runs a RocksDB compaction, and return a note on how long that took."""
    begun = time.monotonic()
    wait_for(
        "compactions to finish",
        lambda: not any(map(nodes.is_compacting, nodes.addresses)),
        interval=1,
        timeout=COMPACTION_TIMEOUT_S,
    )
    return {"after {:,.0f} s": time.monotonic() - begun}


def _memory(nodes: Nodes) -> dict[str, float]:
    return {f"node {at} peak RSS {{:,.0f}} MiB": peak_rss_mib(pid) for at, pid in enumerate(nodes.pids(), 1)}


def _fill(nodes: Nodes, case: Case) -> dict[str, float]:
    """Write new keys in slices, and return notes on how it went."""
    begun, written, errors = time.monotonic(), 0, 0
    while written < case.mib:
        mib, free = min(SLICE_MIB, case.mib - written), shutil.disk_usage(nodes.directory).free // MIB
        if free < RESERVE_MIB + mib * case.nodes:
            print(f"{case}: only {free:,} MiB of the disk are free, so filling stops", file=sys.stderr)
            break
        flags = [
            f"-prefix=fill/{written:07}/",
            f"-keys={-(-mib * 1024 // case.kib)}",
            f"-value-bytes={case.kib * 1024}",
        ]
        report = api.run(nodes, case, "fill", *flags)
        written, errors = written + mib, errors + report["errors"]
        memory = max(_memory(nodes).values())
        print(f"{case}: {written:,} MiB in {time.monotonic() - begun:,.0f} s, RSS {memory:,.0f} MiB", file=sys.stderr)
    outcome = "wrote {:,.0f} MiB" if written == case.mib else "STOPPED at {:,.0f} MiB for lack of disk space"
    return {
        outcome: written,
        "{:,.0f} MiB/s": written / (time.monotonic() - begun),
        "{:,.0f} repeated requests": errors,
        "{:,.0f} ranges": len(nodes.ask("ranges")),
    }
