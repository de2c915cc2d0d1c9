"""The gRPC calls of the training that no `cribwork workload` makes. curl sends them, so that no package is needed."""

import random
import struct
import subprocess
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.wait import PATIENCE

# A method and its request.
Call = tuple[str, bytes]

# So many transactions share a read timestamp, and run at about the same time.
ROUND = 40
OWNERS = 200


def field(number: int, value: bytes | int) -> bytes:
    """Encode a field of a protocol buffer."""

    def varint(rest: int) -> bytes:
        return bytes([rest]) if rest < 0x80 else bytes([rest & 0x7F | 0x80]) + varint(rest >> 7)

    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


@dataclass(frozen=True)
class Caller:
    """Calls the methods of one package at random addresses, with the certificate of `user`."""

    package: str
    addresses: Sequence[str]
    certs: Path
    user: str
    directory: Path

    def command(self, name: str, calls: Sequence[Call]) -> list[str]:
        """A command that makes the calls, many at a time, and prints their headers."""
        options = [self._options(f"{name}{number}", *call) for number, call in enumerate(calls)]
        (self.directory / name).write_text("next".join(options))
        return ["curl", "--disable", "--no-progress-meter", "--parallel", "--config", str(self.directory / name)]

    def call_all(self, calls: Sequence[Call]) -> None:
        command = self.command("calls", calls)
        headers = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True).stdout
        # curl drops some trailers, but a refusal has its status among the headers.
        lines = Counter(line.strip() for line in headers.splitlines())
        statuses = {line for line in lines if line.startswith("grpc-")}
        if lines["HTTP/2 200"] != len(calls) or statuses != {"grpc-status: 0"}:
            raise RuntimeError(f"not all of {len(calls)} calls of {self.package} succeeded: {lines}")

    def _options(self, name: str, method: str, request: bytes) -> str:
        body = self.directory / name
        body.write_bytes(struct.pack(">BI", 0, len(request)) + request)
        return f"""
            url = "https://{random.choice(self.addresses)}/{self.package}.{method}"
            data-binary = "@{body}"
            header = "content-type: application/grpc"
            cacert = "{self.certs}/ca.crt"
            cert = "{self.certs}/user.{self.user}.crt"
            key = "{self.certs}/user.{self.user}.key"
            noproxy = "*"
            dump-header = "-"
            output = "/dev/null"
        """


def etcd_call(chance: random.Random) -> Call:
    """Return a call such as kube-apiserver makes."""
    key = b"/registry/pods/%04d" % chance.randrange(2000)
    put, get = field(1, key) + field(2, chance.randbytes(chance.choice((100, 2000)))), field(1, key)
    never_written = field(2, 2) + field(3, key) + field(6, 0)
    calls = {
        ("KV/Put", put): 30,
        ("KV/Range", get): 30,
        ("KV/Txn", field(1, never_written) + field(2, field(2, put)) + field(3, field(1, get))): 30,
        ("KV/Range", get + field(2, b"/registry/pods0") + field(3, 100)): 5,
        ("KV/DeleteRange", get + field(3, 1)): 5,
    }
    return chance.choices(list(calls), list(calls.values()))[0]


def load_etcd(caller: Caller, count: int) -> None:
    """Make `count` calls, while one watcher gets all events."""
    print("training: the etcd API", flush=True)
    chance = random.Random(1)
    watch = ("Watch/Watch", field(1, field(1, b"/registry/") + field(2, b"/registry0")))
    with subprocess.Popen(caller.command("watch", [watch]), stdout=subprocess.DEVNULL) as watcher:
        try:
            caller.call_all([etcd_call(chance) for _ in range(count)])
            if watcher.poll() is not None:
                raise RuntimeError("the etcd watch has ended")
        finally:
            watcher.kill()


def transaction_calls(chance: random.Random, read_ts: int) -> list[Call]:
    """The calls of an order that reads shared rows and writes near its owner, and of the workers around it."""
    owner = b"shop/owner/%03d/" % chance.randrange(OWNERS)
    own_keys = [owner + b"stock/%02d" % number for number in chance.sample(range(100), chance.choice((1, 10)))]
    read_keys = own_keys + [b"shop/item/%04d" % chance.randrange(5000) for _ in own_keys]
    log = field(1, owner + b"log") + field(2, owner + b"loh")
    changes = [field(1, key) + field(2, chance.randbytes(100)) for key in own_keys]
    count = field(1, b"shop/count/%02d" % chance.randrange(OWNERS)) + field(4, 1)
    append = field(1, owner + b"log") + field(7, chance.randbytes(100))
    session = field(1, owner + b"session") + field(8, field(1, 1000) + field(2, b"token"))
    changes += chance.choice(([], [], [count], [append, session]))
    read = field(2, chance.choice((0, read_ts))) + b"".join(field(3, key) for key in read_keys)
    commit = field(2, read_ts) + field(3, chance.randbytes(16)) + b"".join(field(4, key) for key in read_keys)
    other = [
        ("Coordinator/Read", field(4, field(1, log) + field(2, 10))),
        ("Coordinator/Wait", field(2, read_ts) + field(4, log) + field(5, 100)),
        ("Coordinator/Apply", field(2, count) + field(2, append)),
    ]
    commit += b"".join(field(6, change) for change in changes)
    return [chance.choice(other), ("Coordinator/Read", read), ("Coordinator/Commit", commit)]


def load_transactions(caller: Caller, timestamp: Callable[[], int], count: int) -> None:
    """Run about `count` transactions as the Python and Go clients do."""
    print("training: Read, Commit, Apply and Wait", flush=True)
    chance = random.Random(1)
    for _ in range(0, count, ROUND):
        read_ts = timestamp()
        caller.call_all([call for _ in range(ROUND) for call in transaction_calls(chance, read_ts)])
