"""The load from which a profile-guided build learns (docs/decisions/0108). It needs only Python and curl.

The compiler optimises code that never runs here for size. So the load is short, but covers all that users need fast.

    python3 -m packages.training BINARY
"""

import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.ports import free_address
from harness.wait import wait_for
from packages.training_calls import Caller, load_etcd, load_transactions

# Each has keys of its own, because the bank and the checkers reject keys that they did not write.
WORKLOADS = (
    "bank --isolation serializable",
    "bank --isolation serializable --workers 1 --ranges 1",
    "bank --mode pessimistic --accounts 20 --ranges 4",
    "bank --mode one-shot --workers 48",
    "kv --workers 48",
    "kv --workers 48 --ranges 200",
    "kv --workers 48 --read-percent 95 --keys 5000 --distribution zipfian",
    "kv --api txn --read-percent 50 --keys 2000 --key-shape uuid",
    "kv --value-size 32KiB --keys 4000 --ranges 4",
    "ycsb --workload e --keys 2000 --ranges 2",
    "ycsb --workload e --keys 1000 --ranges 2 --api txn",
)
# These run again with TLS, rights and several workers.
SECURE_WORKLOADS = (WORKLOADS[0], WORKLOADS[3], WORKLOADS[4], WORKLOADS[6])
# How long each workload runs, and how many transactions and calls of etcd's API stand for one second.
SECONDS = 3.0
TRANSACTIONS_PER_SECOND = 1000
ETCD_CALLS_PER_SECOND = 2000
USER = "trainer"


class TrainedCluster(Cluster):
    """A cluster whose commands get the flags in `credentials`."""

    credentials: Sequence[str] = ()

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        return super().ask(*self.credentials, *arguments, binary=binary)

    def replicas_on(self, store: int) -> int:
        return sum(replica["store"] == store for found in self.ask("ranges") for replica in found["replicas"])

    def run(self, workloads: Sequence[str], seconds: float, *flags: str) -> None:
        for number, workload in enumerate(workloads):
            print(f"training: workload {workload}", flush=True)
            duration = f"{seconds * 1000:.0f}ms"
            self.ask("workload", *workload.split(), "--key-prefix", f"load{number:02}/", "--duration", duration, *flags)


@contextmanager
def running(cluster: TrainedCluster, flags: dict[int, Sequence[str]]) -> Iterator[None]:
    """Start the nodes with their flags. Stop them gracefully, because only then do they write a profile."""
    try:
        for store in cluster.addresses:
            cluster.start(store, flags=["--memory", "1GiB", *flags[store]])
        cluster.ask("init")
        cluster.ask("health", "--wait")
        # An instrumented node is slow, and must not give up its leaderships for that.
        cluster.ignore_slow_disks()
        yield
        for node in cluster.nodes.values():
            node.send(signal.SIGINT)
        for node in cluster.nodes.values():
            node.finish()
    finally:
        for store in list(cluster.nodes):
            cluster.stop(store)


def train_plain(binary: str, directory: Path, seconds: float) -> None:
    """Nodes with one worker: all workloads, a feed, a backup, and the snapshots for a new node."""
    cluster, flags = TrainedCluster(directory, binary), ["--workers", "1"]
    with running(cluster, dict.fromkeys(cluster.addresses, flags)):
        cluster.run(WORKLOADS, seconds)
        print("training: a feed, a backup and snapshots", flush=True)
        cluster.ask("workload", "feed", "--commits", round(100 * seconds), "--ranges", 2)
        cluster.ask("backup", "create", directory / "backup")
        cluster.start(4, flags=["--memory", "1GiB", *flags])
        wait_for("the new node to get replicas", lambda: cluster.replicas_on(4) >= 5 * seconds, interval=0.5)


def train_secure(binary: str, directory: Path, seconds: float) -> None:
    """Nodes with several workers, TLS, rights and encrypted stores: the main workloads, the coordinator and etcd."""
    cluster, certs = TrainedCluster(directory, binary), directory / "certs"
    cluster.credentials = ["--certs-dir", str(certs)]
    for arguments in ("init", "node 127.0.0.1", "user root", f"user {USER}"):
        cluster.ask("cert", *arguments.split())
    etcd = {store: free_address() for store in cluster.addresses}
    common = [*cluster.credentials, "--workers", "3", "--encryption-key-command", "printf %064d 1"]
    flags: dict[int, Sequence[str]] = {store: [*common, "--etcd-listen", address] for store, address in etcd.items()}
    with running(cluster, flags):
        cluster.ask("role", "create", USER)
        cluster.ask("role", "grant", USER, "operate")
        for space in ("raw", "txn", "etcd"):
            cluster.ask("role", "grant", USER, "write", "--space", space, "--prefix", "")
        cluster.ask("user", "create", USER)
        cluster.ask("user", "grant", USER, USER)
        cluster.ask("config", "set", "auth", "on")
        cluster.run(SECURE_WORKLOADS, seconds, "--user", USER)
        for key in ("shop/item/", "shop/owner/", "shop/owner/100/"):
            cluster.ask("split", key)
        caller = Caller("cribwork.coordinator", list(cluster.addresses.values()), certs, USER, directory)
        count = round(TRANSACTIONS_PER_SECOND * seconds)
        load_transactions(caller, lambda: int(cluster.ask("timestamp")["timestamp"]), count)
        caller = Caller("etcdserverpb", list(etcd.values()), certs, USER, directory)
        load_etcd(caller, round(ETCD_CALLS_PER_SECOND * seconds))


def train(binary: str, directory: Path, seconds: float) -> None:
    for part in (train_plain, train_secure):
        (directory / part.__name__).mkdir()
        part(binary, directory / part.__name__, seconds)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python3 -m packages.training BINARY")
    with tempfile.TemporaryDirectory(prefix="cribwork-training-") as work:
        train(sys.argv[1], Path(work), SECONDS)
