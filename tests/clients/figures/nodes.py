"""A cluster with what the figures need: loads, metrics, and waits for background work."""

import json
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from figures.report import say
from harness.cluster import Cluster, started
from harness.process import Process, installed, tail
from harness.usage import counter, cpu_seconds
from harness.wait import PATIENCE, wait_for

STOP_MS_MAX = 30_000


class Load(Process):
    """A program that runs for about `seconds`, and then prints one line of JSON."""

    def __init__(self, command: Sequence[object], directory: Path, seconds: float) -> None:
        with tempfile.NamedTemporaryFile(prefix="load", suffix=".log", dir=directory, delete=False) as log:
            super().__init__(list(map(str, command)), Path(log.name))
        self._limit = seconds + PATIENCE

    def has_run(self, seconds: float) -> bool:
        """True if the workload has run for so long after its setup, or has ended."""
        progress = re.findall(r"^\S+ (\d+) s of ", self.output(), re.MULTILINE)
        return (bool(progress) and int(progress[-1]) >= seconds) or not self.is_running()

    def wait(self, seconds: float) -> None:
        wait_for(f"{seconds} s of load", lambda: self.has_run(seconds), timeout=self._limit)

    def result(self) -> Any:
        wait_for("the load to end", lambda: not self.is_running(), interval=0.5, timeout=self._limit)
        # After the report of a violation, stderr has a failure with a code.
        if not (reports := re.findall(r'^\{(?!"code").*', self.output(), re.MULTILINE)):
            raise RuntimeError(f"the load has failed:\n{tail(self.log)}")
        say(reports[-1])
        return json.loads(reports[-1])


@cache
def go_program() -> Path:
    """Build the load that uses client-go."""
    clients, binary = Path(__file__).parents[1], installed("bin/peers-go-load")
    subprocess.run([clients / "install.sh", "go"], stdout=2, check=True)
    subprocess.run(["go", "-C", clients / "go", "build", "-o", binary, "./load"], check=True)
    return binary


class Nodes(Cluster):
    def __init__(self, directory: Path, count: int, flags: Sequence[str], binary: str | None) -> None:
        super().__init__(directory, binary, range(1, count + 1))
        self.flags = flags
        self.loads = ExitStack()
        self.init_ms = 0
        # The divisor of the scale model.
        self.scale = 1

    def settings(self, store: int) -> dict[str, str]:
        return super().settings(store) | {"CRIBWORK_SCALE": str(self.scale)}

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, self.flags)

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        if arguments[0] == "init":
            self.init_ms = -now_ms()
        return super().ask(*arguments, binary=binary)

    def until(self, what: str, condition: Callable[[], object], timeout: float, interval: float = 0.2) -> None:
        """Wait for `condition`, and fail at once if a node exits."""

        def holds() -> object:
            for node in self.nodes.values():
                node.check_running()
            return condition()

        wait_for(what, holds, interval, timeout)

    def configure(self, **settings: object) -> None:
        for name, value in settings.items():
            self.ask("config", "set", name, str(value))

    def restart(self, *stores: int, number: signal.Signals = signal.SIGKILL) -> int:
        """Stop a node, or kill several at once, and start them again. Return the ms until all serve."""
        for store in stores[1:]:
            self.nodes[store].send(signal.SIGSTOP)
        for store in stores:
            begun = now_ms()
            self.stop(store, number)
            if now_ms() > begun + STOP_MS_MAX:
                raise TimeoutError(f"node {store} took over {STOP_MS_MAX} ms to stop")
        begun = now_ms()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.start, stores))
        self.until("the nodes to be ready", lambda: all(map(self._is_ready, self.nodes)), self.patience, 0.05)
        return now_ms() - begun

    def begin(self, seconds: float, words: str, *more: object) -> Load:
        """Start `cribwork workload WORDS`."""
        command = self.command_for("workload", *words.split(), *map(str, more), "--duration", f"{seconds:.0f}s")
        return self.loads.enter_context(Load(command, self.directory, seconds))

    def run(self, seconds: float, words: str, *more: object) -> Any:
        return self.begin(seconds, words, *more).result()

    def begin_go(self, seconds: float, words: str) -> Load:
        """Start an action of the load that uses client-go."""
        command = [go_program(), *words.split(), "-endpoints", self.endpoints, "-duration", f"{seconds}s"]
        return Load([*command, "-log", self.directory / "client.log"], self.directory, seconds)

    def run_go(self, seconds: float, words: str) -> Any:
        with self.begin_go(seconds, words) as load:
            return load.result()

    def fill(self, seconds: float, flags: str) -> Any:
        if not (filled := self.run_go(seconds, f"fill {flags}"))["complete"]:
            raise TimeoutError(f"only {filled['mib']} MiB were written in {seconds} s")
        return filled

    def metric(self, name: str, *stores: int) -> int:
        """Return the sum of `cribwork_NAME` over these nodes, or over all."""
        pages = "".join(self.page(store, "/metrics")[1] for store in stores or self.nodes)
        return sum(map(int, re.findall(rf"^cribwork_{name}(?:\{{.*\}})? (\d+)", pages, re.MULTILINE)))

    def cpu_seconds(self) -> float:
        return cpu_seconds([node.pid for node in self.nodes.values()])

    def idle_cpu_percent(self, seconds: float = 60) -> float:
        """The nodes' share of one core. Garbage collection looks at each range once a minute."""
        before = self.cpu_seconds()
        time.sleep(seconds)
        return round((self.cpu_seconds() - before) / seconds * 100, 2)

    def io_bytes(self, store: int, field: str) -> int:
        """What a node has read (`rchar`) or written (`wchar`), whether or not the page cache had it."""
        return counter(self.nodes[store].pid, "io", field)

    def wait_until_still(self, store: int, timeout: float) -> None:
        """Wait until a node reads and writes under 1 MiB in five seconds, so that no compaction runs."""
        totals = [-(1 << 20)]

        def is_still() -> bool:
            totals.append(self.io_bytes(store, "rchar") + self.io_bytes(store, "wchar"))
            return totals[-1] - totals[-2] < 1 << 20

        self.until(f"node {store} to stop reading and writing", is_still, timeout, interval=5)

    def wait_until_calm(self, timeout: float) -> float:
        """Wait until placement has had nothing to do for five seconds, and return when that began."""
        since = time.monotonic()

        def is_calm() -> bool:
            nonlocal since
            status = self.ask("status")
            if status["operators"] + status["leaderless"] + status["under_replicated"]:
                since = time.monotonic()
            return time.monotonic() > since + 5

        self.until("placement to come to rest", is_calm, timeout)
        return since

    def wait_until_split(self, mib: int, timeout: float) -> float:
        def are_small() -> bool:
            return bool(0 < max(it["size_bytes"] or 0 for it in self.ask("ranges")) <= mib << 20)

        self.until(f"ranges of at most {mib} MiB", are_small, timeout, interval=1)
        return self.wait_until_calm(timeout)

    def wait_until_swept(self, ranges: int) -> None:
        """Garbage collection wakes each range twice under a new leader: for versions, and for expired values."""
        self.until("garbage collection", lambda: self.metric("gc_sweeps_total") >= 2 * ranges, 300, interval=1)

    def wait_until_quiesced(self, ranges: int) -> None:
        """The replicas of the placement group stay active, and so do a few that are being compared."""
        self.until("replicas to quiesce", lambda: self.active() <= 12 + 3 * ranges // 100, 300)

    def active(self) -> int:
        return self.metric("raft_live_replicas")


def now_ms() -> int:
    return round(time.monotonic() * 1000)


def stores_of(found: Any) -> list[int]:
    return [replica["store"] for replica in found["replicas"]]


@contextmanager
def running(
    directory: Path,
    count: int = 3,
    ranges: int = 1,
    flags: Sequence[str] = (),
    binary: str | None = None,
    certificates: Path | None = None,
    patience: float = PATIENCE,
    scale: int = 1,
) -> Iterator[Nodes]:
    """Run a new cluster below `directory`. Its data is removed at the end, unless something has failed."""
    tls = ["--certs-dir", str(certificates)] if certificates else []
    nodes = Nodes(Path(tempfile.mkdtemp(dir=directory)), count, [*flags, *tls], binary)
    nodes.global_flags, nodes.patience, nodes.scale = tls, patience, scale
    with started(nodes, ranges), nodes.loads:
        nodes.init_ms += now_ms()
        yield nodes
    for store in nodes.addresses:
        shutil.rmtree(nodes.directory / f"node{store}")
