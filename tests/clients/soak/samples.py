"""The memory, open files and disk use of the nodes and of the long-lived clients."""

import json
import os
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from harness.usage import peak_rss_mib
from soak.activity import Activity, say
from soak.cluster import STORES, SoakCluster

MIB = 1 << 20
# These files rotate at sizes that one hour does not reach, so they are sampled as `logs` and are no part of `disk`.
ROTATED = ("LOG", "audit.log", "console.history")
PARTS = {".sst": "tables", ".blob": "tables", ".log": "wal"}


def disk_use(directory: Path) -> dict[str, float]:
    """Return the sizes in MiB: `logs`, `disk`, and the parts of `disk`."""
    sizes = Counter[str]()
    for parent, _, names in os.walk(directory):
        for name in names:
            file = Path(parent, name)
            kinds = ["logs"] if name.startswith(ROTATED) else ["disk", PARTS.get(file.suffix, "other")]
            with suppress(FileNotFoundError):
                sizes.update(dict.fromkeys(kinds, file.stat().st_size))
    return {kind: size / MIB for kind, size in sizes.items()}


def process_use(pid: int) -> dict[str, float]:
    """Return the resident MiB and their peak, the open files and the sockets, or nothing if the process has exited."""
    with suppress(OSError, IndexError):
        if pages := int(Path(f"/proc/{pid}/statm").read_text().split()[1]):
            files = list(Path(f"/proc/{pid}/fd").iterdir())
            memory = pages * os.sysconf("SC_PAGE_SIZE") / MIB
            return {
                "memory": memory,
                "peak": peak_rss_mib(pid),
                "files": len(files),
                "sockets": sum(map(Path.is_socket, files)),
            }
    return {}


def cpu_seconds() -> float:
    """Return the CPU time of this process and of its children, running or not."""
    ticks = 0
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = file.read_text().rpartition(")")[2].split()
            parent, user, system = (int(fields[index]) for index in (1, 11, 12))
            ticks += user + system if parent == os.getpid() else 0
    return sum(os.times()[:4]) + ticks / os.sysconf("SC_CLK_TCK")


class Samples:
    """Each sample maps names such as `node5.memory` to values, and is one line of samples.jsonl."""

    def __init__(self, cluster: SoakCluster, clients: Mapping[str, int], loads: Sequence[Activity]) -> None:
        self._cluster = cluster
        self._clients = clients
        self._loads = loads
        self.rows: list[dict[str, float]] = []
        self._shown = 0

    def take(self, second: float) -> None:
        pids = {f"node{store}": node.pid for store, node in list(self._cluster.nodes.items())} | dict(self._clients)
        parts = [(name, process_use(pid)) for name, pid in pids.items()]
        parts += [(f"node{store}", disk_use(self._cluster.directory / f"node{store}")) for store in STORES]
        parts += [
            (load.name, {"operations": load.operations, "pause": load.longest_pause, "resting": load.is_resting})
            for load in self._loads
        ]
        row = {"second": second, "cpu": cpu_seconds()}
        row |= {f"{name}.{kind}": value for name, values in parts for kind, value in values.items()}
        row["cluster.disk"] = sum(row[f"node{store}.disk"] for store in STORES)
        self.rows.append(row)
        with (self._cluster.directory / "samples.jsonl").open("a") as file:
            print(json.dumps({name: round(value, 2) for name, value in row.items()}), file=file)

    def show(self) -> None:
        """Print the last sample, with the rates since the previous call."""
        before, row = self.rows[self._shown], self.rows[-1]
        self._shown = len(self.rows) - 1

        def rate(name: str) -> float:
            return (row[name] - before[name]) / (row["second"] - before["second"])

        def nodes(kind: str) -> str:
            return " ".join(f"{row.get(f'node{store}.{kind}', 0):.0f}" for store in STORES)

        use = f"memory {nodes('memory')} MiB, files {nodes('files')}, disk {nodes('disk')} MiB"
        say(f"second {row['second']:.0f}: {rate('cpu'):.2f} cores, {use}")
        loads = (f"{it.name} {rate(f'{it.name}.operations'):.1f} ({it.longest_pause:.0f} s)" for it in self._loads)
        say(f"  per second (longest pause): {', '.join(loads)}")
