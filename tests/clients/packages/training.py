"""The load from which a profile-guided build learns (docs/decisions/0108). It needs only Python and curl.

The compiler optimises code that never runs here for size. So the load is short, but covers all that users need fast.

    python3 -m packages.training BINARY
"""

import random
import signal
import struct
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.ports import free_address
from harness.wait import PATIENCE, wait_for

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
# How long each workload runs, and how many calls of etcd's API stand for one second.
SECONDS = 3.0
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


def field(number: int, value: bytes | int) -> bytes:
    """Encode a field of a protocol buffer."""

    def varint(rest: int) -> bytes:
        return bytes([rest]) if rest < 0x80 else bytes([rest & 0x7F | 0x80]) + varint(rest >> 7)

    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def etcd_call(chance: random.Random) -> tuple[str, bytes]:
    """Return the method and the request of a call such as kube-apiserver makes."""
    key = b"/registry/pods/%04d" % chance.randrange(2000)
    put, get = field(1, key) + field(2, chance.randbytes(chance.choice((100, 2000)))), field(1, key)
    never_written = field(2, 2) + field(3, key) + field(6, 0)
    calls = {
        ("Put", put): 30,
        ("Range", get): 30,
        ("Txn", field(1, never_written) + field(2, field(2, put)) + field(3, field(1, get))): 30,
        ("Range", get + field(2, b"/registry/pods0") + field(3, 100)): 5,
        ("DeleteRange", get + field(3, 1)): 5,
    }
    return chance.choices(list(calls), list(calls.values()))[0]


def load_etcd(addresses: Sequence[str], certs: Path, directory: Path, count: int) -> None:
    """Make `count` gRPC calls, many at a time, while one watcher gets all events."""
    print("training: the etcd API", flush=True)
    chance = random.Random(1)

    def options(number: int, method: str, request: bytes) -> str:
        body = directory / f"request{number}"
        body.write_bytes(struct.pack(">BI", 0, len(request)) + request)
        return f"""
            url = "https://{chance.choice(addresses)}/etcdserverpb.{method}"
            data-binary = "@{body}"
            header = "content-type: application/grpc"
            cacert = "{certs}/ca.crt"
            cert = "{certs}/user.{USER}.crt"
            key = "{certs}/user.{USER}.key"
            noproxy = "*"
            dump-header = "-"
            output = "/dev/null"
        """

    def curl(name: str, calls: Sequence[str]) -> list[str]:
        (directory / name).write_text("next".join(calls))
        return ["curl", "--disable", "--no-progress-meter", "--parallel", "--config", str(directory / name)]

    watch = options(count, "Watch/Watch", field(1, field(1, b"/registry/") + field(2, b"/registry0")))
    calls = (etcd_call(chance) for _ in range(count))
    load = curl("calls", [options(number, f"KV/{method}", request) for number, (method, request) in enumerate(calls)])
    with subprocess.Popen(curl("watch", [watch]), stdout=subprocess.DEVNULL) as watcher:
        try:
            headers = subprocess.run(load, stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True).stdout
            if watcher.poll() is not None:
                raise RuntimeError("the etcd watch has ended")
        finally:
            watcher.kill()
    # curl drops some trailers, but a refusal has its status among the headers.
    lines = Counter(line.strip() for line in headers.splitlines())
    if lines["HTTP/2 200"] != count or {line for line in lines if line.startswith("grpc-")} != {"grpc-status: 0"}:
        raise RuntimeError(f"not all of {count} etcd calls succeeded: {lines}")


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
    """Nodes with several workers, TLS and rights: the main workloads, and the etcd API."""
    cluster, certs = TrainedCluster(directory, binary), directory / "certs"
    cluster.credentials = ["--certs-dir", str(certs)]
    for arguments in ("init", "node 127.0.0.1", "user root", f"user {USER}"):
        cluster.ask("cert", *arguments.split())
    etcd = {store: free_address() for store in cluster.addresses}
    flags: dict[int, Sequence[str]] = {
        store: [*cluster.credentials, "--workers", "3", "--etcd-listen", address] for store, address in etcd.items()
    }
    with running(cluster, flags):
        cluster.ask("role", "create", USER)
        cluster.ask("role", "grant", USER, "operate")
        for space in ("raw", "txn", "etcd"):
            cluster.ask("role", "grant", USER, "write", "--space", space, "--prefix", "")
        cluster.ask("user", "create", USER)
        cluster.ask("user", "grant", USER, USER)
        cluster.ask("config", "set", "auth", "on")
        cluster.run(SECURE_WORKLOADS, seconds, "--user", USER)
        load_etcd(list(etcd.values()), certs, directory, round(ETCD_CALLS_PER_SECOND * seconds))


def train(binary: str, directory: Path, seconds: float) -> None:
    for part in (train_plain, train_secure):
        (directory / part.__name__).mkdir()
        part(binary, directory / part.__name__, seconds)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python3 -m packages.training BINARY")
    with tempfile.TemporaryDirectory(prefix="cribwork-training-") as work:
        train(sys.argv[1], Path(work), SECONDS)
