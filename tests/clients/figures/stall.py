"""How long JuiceFS clients stand still when the placement leader restarts."""

import itertools
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from figures.report import Outcome, figure, say
from harness.cluster import Cluster, running_cluster
from harness.wait import wait_for
from juicefs.volume import Volume
from juicefs.webdav import WebDav

STALL_MAX_S = 3.0
RESTARTS = int(os.environ.get("RESTARTS", "10"))
WRITERS_PER_CLIENT = 2
# A client comes to every range of inodes within 256 new files.
FILES_PER_STEP = 256 // WRITERS_PER_CLIENT


class Writer:
    """Writes small files one after another, and notes when each is done."""

    def __init__(self, client: WebDav, directory: str) -> None:
        self._client = client
        self._directory = directory
        self.done_at = [time.monotonic()]
        self.errors = 0

    def run(self, stop: Event) -> None:
        self._client.mkdir(self._directory)
        for number in itertools.count():
            if stop.is_set():
                return
            if self._client.write(f"{self._directory}/{number}", b"x" * 100):
                self.done_at.append(time.monotonic())
            else:
                self.errors += 1

    def longest_gap(self, since: float) -> float:
        gaps = itertools.pairwise([*self.done_at, time.monotonic()])
        return max(end - start for start, end in gaps if end >= since)


def wait_for_files(writers: list[Writer]) -> None:
    targets = {writer: len(writer.done_at) + FILES_PER_STEP for writer in writers}
    wait_for("more files", lambda: all(len(writer.done_at) >= target for writer, target in targets.items()))


def restart(cluster: Cluster, volume: Volume, writers: list[Writer], number: signal.Signals) -> int:
    """Restart the placement leader, and wait until it leads a range of the load again: a stall shows only then."""
    store = cluster.placement_leader()
    cluster.stop(store, number)
    # The clients must have tried the node, and have found it unreachable, before it returns.
    wait_for_files(writers)
    cluster.start(store)
    cluster.wait_until_ready()

    def leads_inodes() -> bool:
        inodes = (volume.key_prefix + b"A").hex()
        return any(
            each["leader_store"] == store for each in cluster.ask("ranges") if each["start_hex"].startswith(inodes)
        )

    wait_for(f"store {store} to lead a range again", leads_inodes, interval=0.5)
    return store


@figure(f"no JuiceFS client stalls for more than {STALL_MAX_S:.0f} s", "stall")
def measure(directory: Path) -> Outcome:
    with running_cluster(directory) as cluster:
        volume = Volume(cluster)
        volume.format("tikv")
        volume.split_metadata(inode_ranges=16)
        stalls: list[float] = []
        stop = Event()
        # The pool comes first, so that after an interrupt it waits for writers whose clients are already gone.
        with ThreadPoolExecutor(2 * WRITERS_PER_CLIENT) as pool, volume.client() as first, volume.client() as second:
            writers = [Writer(client, f"/w{n}") for n, client in enumerate([first, second] * WRITERS_PER_CLIENT)]
            running = [pool.submit(writer.run, stop) for writer in writers]
            try:
                wait_for_files(writers)
                for number in itertools.islice(itertools.cycle([signal.SIGTERM, signal.SIGKILL]), RESTARTS):
                    begun = time.monotonic()
                    store = restart(cluster, volume, writers, number)
                    led_after = time.monotonic() - begun
                    wait_for_files(writers)
                    stalls.append(round(max(writer.longest_gap(begun) for writer in writers), 2))
                    say(f"{number.name} to store {store}: leads again after {led_after:.0f} s, stall {stalls[-1]} s")
            finally:
                stop.set()
            for each in running:
                each.result()
    return max(stalls) <= STALL_MAX_S, {
        "max_stall_s": max(stalls),
        "stalls_s": stalls,
        "files": sum(len(writer.done_at) - 1 for writer in writers),
        "errors": sum(writer.errors for writer in writers),
    }
