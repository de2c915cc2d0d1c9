"""Has a released binary write a backup chain of each format, which tests/tests/e2e/released.rs restores.

Usage: backups.py BINARY DIRECTORY
"""

import re
import shutil
import sys
import tempfile
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

from dataset import Dataset, expect
from fixture import save
from gate import agreed_level
from harness.cluster import Cluster, started
from harness.ports import free_address
from harness.wait import wait_for
from interface_cli import has_command
from namespace import Namespace
from tenants import Tenants, has_tenants

LOGICAL_BITS = 18
# The cluster's own users, which a backup of format 4 holds.
POLICY = (
    "role create app",
    "role grant app write --space txn --prefix app/",
    "user create alice",
    "user grant alice app",
)


class Chain:
    """Writes data and backups, and remembers what a restore to some points must give."""

    def __init__(self, cluster: Cluster, namespace: Namespace | None, tenants: Tenants | None) -> None:
        self.cluster, self.namespace, self.tenants = cluster, namespace, tenants
        self.flags: list[str] = []
        self.data = Dataset(cluster)
        self.location = cluster.directory / "backups"
        self.backups: list[Any] = []
        self.points: list[Any] = []
        # Raw keys have no history, so a point has those of the backup at or before it.
        self.raw: list[Any] = []
        self.raw_in_keyspace: dict[str, str] = {}

    def write(self, tag: str) -> None:
        self.data.write(tag)
        if self.namespace:
            self.namespace.write(tag)
        if self.tenants:
            self.tenants.write(tag)

    def encrypt(self, key: Path) -> None:
        self.cluster.ask("backup", "keygen", key)
        self.flags = ["--recipient", *re.findall(r"\bage1\w+", key.read_text())]

    def back_up(self, kind: str, number: int) -> None:
        backup = self.cluster.ask("backup", "create", self.location, *self.flags)
        expect("the kind and format of the backup", (backup["kind"], backup["format"]), (kind, number))
        self.backups.append({key: backup[key] for key in ("number", "kind", "format", "timestamp")})
        self.raw = list(map(asdict, self.data.expected.raw))
        if self.tenants:
            self.raw_in_keyspace = self.tenants.expected()["rows"]["kv"]

    def add_point(self, to: int | None) -> None:
        """Remember the present state. Without a timestamp, it is that of the newest backup."""
        etcd = self.namespace.expected() if self.namespace else None
        self.points.append({"to": to, "raw": self.raw, "txn": dict(self.data.expected.txn), "etcd": etcd})
        if self.tenants:
            tenants = self.tenants.expected()
            tenants["rows"]["kv"] = self.raw_in_keyspace
            self.points[-1] |= {"tenants": tenants, **{it: self.cluster.ask(it, "list") for it in ("user", "role")}}

    def quiet_timestamp(self) -> int:
        """Return a timestamp in a millisecond without writes, because revisions are dated by the wall clock."""
        written_ms = time.time() * 1000
        wait_for("timestamps to pass the clock", lambda: self.data.timestamp() >> LOGICAL_BITS > written_ms)
        timestamp = self.data.timestamp()
        wait_for("the clock to pass the timestamp", lambda: time.time() * 1000 > (timestamp >> LOGICAL_BITS) + 1)
        return timestamp


def write(chain: Chain, number: int) -> None:
    chain.write("1")
    chain.data.leave_locks("1")
    chain.back_up("full", number if chain.namespace else 1)
    if number > 1:
        chain.data.revise("1")
        chain.back_up("increment", number)
        chain.write("2")
        chain.add_point(chain.quiet_timestamp())
        chain.data.revise("2")
        chain.write("3")
        chain.back_up("increment", number)
    chain.add_point(None)


def write_chain(binary: str, number: int, output: Path, is_encrypted: bool = False) -> None:
    with tempfile.TemporaryDirectory() as directory:
        cluster, etcd, key = Cluster(Path(directory), binary, [1]), free_address(), Path(directory) / "test-key.txt"
        tenants = Tenants(cluster) if number >= 4 else None
        flags = ["--etcd-listen", etcd] if number >= 3 else []
        with started(cluster, flags=flags + (tenants.flags if tenants else [])):
            agreed_level(cluster)
            chain = Chain(cluster, Namespace(etcd) if flags else None, tenants)
            if tenants:
                tenants.create()
                for command in POLICY:
                    cluster.ask(*command.split())
            if is_encrypted:
                chain.encrypt(key)
            write(chain, number)
            save(chain.location, output, {"backups": chain.backups, "points": chain.points})
            if is_encrypted:
                shutil.copyfile(key, output / key.name)


def main(binary: str, output: Path) -> None:
    if not has_command(binary, "backup"):
        sys.exit("this release has no backups")
    for number in (1, 2, 3):
        write_chain(binary, number, output / f"format-{number}")
    if has_tenants(binary):
        write_chain(binary, 4, output / "format-4")
        write_chain(binary, 4, output / "format-4-encrypted", is_encrypted=True)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
