"""Checks that a cluster of two builds stays serializable, whichever build sends or checks a transaction."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Barrier

import cribwork

from dataset import expect
from harness.cluster import Cluster

# The first level with `Read` and `Commit`.
COORDINATOR_LEVEL = 12
RACES = 60
# How long a racer waits for the others to read, in seconds.
RACE_TIMEOUT = 30


def run_workloads(cluster: Cluster, binaries: dict[str, str]) -> None:
    """Run each build's serializable workloads, which exit with an error if they find an anomaly."""
    for build, binary in binaries.items():
        for name in ("skew", "append"):
            flags = ["--isolation", "serializable", "--ranges", "4", "--workers", "8", "--duration", "3s"]
            report = cluster.ask("workload", name, *flags, binary=binary)
            expect(f"that the {build} build's {name} has committed", report["ops"] > 0, True)


def race_commits(cluster: Cluster) -> None:
    """Let one `Commit` at each node claim its own range's key if no key is claimed. Only one may succeed."""
    stores = sorted(cluster.nodes)
    prefixes = {store: f"race{store}" for store in stores}
    cluster.split(*(prefix.encode() for prefix in prefixes.values()))
    have_read = Barrier(len(stores), timeout=RACE_TIMEOUT)

    def claim(db: cribwork.Client, own: str, keys: list[str]) -> None:
        is_first_run = True

        def run(tx: cribwork.Transaction) -> None:
            nonlocal is_first_run
            if not any(tx.get_many(keys)):
                tx.put(own, "claimed")
            if is_first_run:
                is_first_run = False
                have_read.wait()

        db.run(run)

    with ExitStack() as stack, ThreadPoolExecutor(len(stores)) as threads:
        clients = [stack.enter_context(cribwork.Client(cluster.addresses[store])) for store in stores]
        for race in range(RACES):
            keys = [f"{prefix}/{race}" for prefix in prefixes.values()]
            # Each node coordinates for each range in turn.
            turned = keys[race % len(keys) :] + keys[: race % len(keys)]
            for claimed in [threads.submit(claim, db, own, keys) for db, own in zip(clients, turned, strict=True)]:
                claimed.result()
            expect(f"the claims of race {race}", sum(map(bool, clients[0].snapshot().get_many(keys))), 1)
