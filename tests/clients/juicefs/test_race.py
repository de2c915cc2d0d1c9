"""Two JuiceFS clients race for the same names while a node is killed and comes back."""

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from threading import Barrier, Event

import pytest

from harness.cluster import Cluster
from harness.wait import PATIENCE, wait_for
from juicefs.volume import NAME, Storage, Volume
from juicefs.webdav import WebDav

# Each lane has its own directory, so that the lanes put several transactions in flight without queueing in a client.
LANES = 3
ROUNDS = 8


@dataclass
class Round:
    """What each of the two clients reported."""

    directory: str
    made: list[bool]
    wrote: list[bool]
    renamed: list[bool]

    def is_clean(self) -> bool:
        return sum(self.made) == 1 and all(self.wrote) and sum(self.renamed) == 1


def content(directory: str, client: int) -> bytes:
    return random.Random(f"{directory}/{client}").randbytes(20_000)


def play(clients: list[WebDav], directory: str) -> Round:
    """Both clients make the directory, write a file of their own into it, and rename the first client's file."""
    together = Barrier(2, timeout=PATIENCE)

    def both(operation: Callable[[int], bool]) -> list[bool]:
        def released(client: int) -> bool:
            together.wait()
            return operation(client)

        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(released, (0, 1)))

    return Round(
        directory,
        made=both(lambda n: clients[n].mkdir(directory)),
        wrote=both(lambda n: clients[n].write(f"{directory}/file{n}", content(directory, n))),
        renamed=both(lambda n: clients[n].rename(f"{directory}/file0", f"{directory}/renamed{n}")),
    )


def race(clients: list[WebDav], phase: str, fault: Callable[[], None] = lambda: None) -> list[Round]:
    """Play rounds in all lanes, cause the fault in the middle of them, and play ROUNDS more in each lane."""
    rounds: list[Round] = []
    fault_over = Event()

    def lane(parent: str) -> None:
        assert clients[0].mkdir(parent)
        left, number = ROUNDS, 0
        while left:
            left -= fault_over.is_set()
            number += 1
            rounds.append(play(clients, f"{parent}/{number}"))

    with ThreadPoolExecutor(LANES) as pool:
        lanes = [pool.submit(lane, f"/{phase}{n}") for n in range(LANES)]
        try:
            wait_for("the race to begin", lambda: len(rounds) >= 2 * LANES or any(each.done() for each in lanes))
            fault()
        finally:
            fault_over.set()
        for each in lanes:
            each.result()
    return rounds


def check_stored(reader: WebDav, played: Round) -> None:
    """Every operation that a client reported as done is there."""
    if not any(played.made + played.wrote):
        return
    names = reader.names(played.directory)
    if played.wrote[1]:
        assert reader.read(f"{played.directory}/file1") == content(played.directory, 1), played
    first_file = names - {"file1"}
    if any(played.renamed):
        assert first_file == {f"renamed{played.renamed.index(True)}"}, played
    if played.wrote[0]:
        assert len(first_file) == 1, played
        assert reader.read(f"{played.directory}/{first_file.pop()}") == content(played.directory, 0), played


@pytest.mark.parametrize("storage", ["file", "tikv"])
def test_two_clients_race_through_the_loss_of_a_node(cluster: Cluster, storage: Storage) -> None:
    cluster.ignore_slow_disks()
    volume = Volume(cluster)
    volume.format(storage)
    volume.split_metadata(inode_ranges=8)
    # The victim leads the range of the objects, or else that of the counters and sessions.
    victim_key = NAME.encode() + b"/" if storage == "tikv" else volume.key_prefix + b"C"

    with volume.client() as first, volume.client() as second:
        clients = [first, second]
        healthy = race(clients, "healthy")
        assert [played for played in healthy if not played.is_clean()] == []

        victim = cluster.leader_of(victim_key)
        killed = race(clients, "killed", lambda: cluster.stop(victim))
        # A client that loses its connection in mid-commit may report a failure. Two winners are never right.
        assert [played for played in killed if sum(played.made) > 1 or sum(played.renamed) > 1] == []
        assert sum(not played.is_clean() for played in killed) <= 2 * LANES

        def restart() -> None:
            cluster.start(victim)
            cluster.wait_until_ready()
            # The clients must have reconnected by then, or they report write conflicts as undetermined.
            cluster.wait_until_leading(victim)

        returned = race(clients, "returned", restart)
        assert [played for played in returned if not played.is_clean()] == []

    with volume.client() as reader, ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda played: check_stored(reader, played), healthy + killed + returned))
    volume.run("fsck", volume.url)
    cluster.verify_replicas()
