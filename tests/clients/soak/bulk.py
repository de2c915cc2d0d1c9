"""Data that is much larger than the nodes' memory. It has its own keyspace, so the other checks do not export it."""

import math
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product, zip_longest

from cribwork import Client, Span, Tls, Transaction

from backup.site import SecureSite
from harness.wait import PATIENCE
from soak.activity import Activity, say
from soak.cluster import STORES, SoakCluster
from soak.samples import MIB, disk_use

# What each node must hold.
NODE_MIB = int(os.environ.get("SOAK_MIB", "4096"))
KEYSPACE = "bulk"
REPLICAS = 3
PARTS, VALUE_BYTES, BATCH_ROWS = 40, 4096, 64
# A layer is one batch in each part. So many would do if the nodes held equal shares, and nothing but the rows.
LAYERS_MIN = math.ceil(NODE_MIB * MIB * len(STORES) / REPLICAS / (PARTS * BATCH_ROWS * VALUE_BYTES))
LAYERS_MAX = 2 * LAYERS_MIN
# The sizes on disk include logs, which shrink later.
SURPLUS = 1.1
LOADERS = 4
READS_PER_WRITE, STEP_SECONDS = 5, 0.1


def key_of(part: int, row: int) -> bytes:
    return b"%02d/%09d" % (part, row)


def value_of(key: bytes) -> bytes:
    """Return bytes that do not compress, and that need not be remembered."""
    return random.Random(key).randbytes(VALUE_BYTES)


def connect(site: SecureSite, user: str = "root") -> Client:
    return Client(site.endpoints, keyspace=KEYSPACE, tls=Tls.from_directory(site.files, user), timeout=PATIENCE)


class Bulk(Activity):
    """Loads the data before the run. During the run it reads random rows, and writes some again unchanged."""

    def __init__(self, cluster: SoakCluster) -> None:
        super().__init__(KEYSPACE)
        self._cluster = cluster
        self._rows_per_part = 0
        cluster.ask("keyspace", "create", KEYSPACE)
        cluster.enrol(self.name, [])
        cluster.ask("role", "grant", self.name, "write", "--keyspace", KEYSPACE, "--space", "txn", "--prefix", "")
        before = {it["id"] for it in cluster.ask("ranges")}
        for part in range(1, PARTS):
            cluster.ask("--keyspace", KEYSPACE, "split", f"{part:02}/")
        cluster.ask("scatter", *{it["id"] for it in cluster.ask("ranges")} - before)
        begun = time.monotonic()
        self._load()
        say(f"loaded {PARTS * self._rows_per_part * VALUE_BYTES // MIB} MiB in {time.monotonic() - begun:.0f} s")

    def run(self) -> None:
        def step(tx: Transaction) -> None:
            keys = [
                key_of(random.randrange(PARTS), random.randrange(self._rows_per_part)) for _ in range(READS_PER_WRITE)
            ]
            assert tx.get_many(keys) == list(map(value_of, keys)), f"one of {keys} is missing or wrong"
            tx.put(keys[0], value_of(keys[0]))

        with connect(self._cluster, self.name) as db:
            while not self.stopping.wait(STEP_SECONDS):
                with self.recording():
                    db.run(step)
                    self.advance(1)

    def check(self) -> None:
        self.check_rows(self._cluster)

    def check_rows(self, site: SecureSite) -> None:
        """Each batch has its own snapshot, because one would not outlast garbage collection."""
        with connect(site) as db:
            for part, first in product(range(PARTS), range(0, self._rows_per_part, BATCH_ROWS)):
                keys = [key_of(part, row) for row in range(first, first + BATCH_ROWS)]
                rows = db.snapshot().scan(Span(keys[0], key_of(part, first + BATCH_ROWS)))
                for key, row in zip_longest(keys, rows):
                    assert row == (key, value_of(key)), f"the row {key!r} is missing or wrong"

    def _load(self) -> None:
        """Add layers until the smallest node holds enough."""

        def write(tx: Transaction, part: int) -> None:
            for row in range(self._rows_per_part, self._rows_per_part + BATCH_ROWS):
                tx.put(key := key_of(part, row), value_of(key))

        with connect(self._cluster, self.name) as db, ThreadPoolExecutor(LOADERS) as pool:
            for layers in range(1, LAYERS_MAX + 1):
                list(pool.map(lambda part: db.run(write, part), range(PARTS)))
                self._rows_per_part += BATCH_ROWS
                if layers >= LAYERS_MIN and min(self._sizes()) >= SURPLUS * NODE_MIB:
                    return
        raise AssertionError(f"the data is not spread evenly: the nodes hold {self._sizes()} MiB")

    def _sizes(self) -> list[float]:
        return [disk_use(self._cluster.directory / f"node{store}")["disk"] for store in STORES]
