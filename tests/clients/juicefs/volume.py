"""A JuiceFS volume whose metadata is in a Cribwork cluster."""

import json
import re
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from harness.cluster import Cluster
from harness.ports import free_address
from harness.process import Process, installed, run
from juicefs.webdav import WebDav

# The volume's name, which is also the prefix of its objects' keys.
NAME = "vol"

Storage = Literal["file", "tikv"]


def _juicefs(*arguments: str | Path) -> list[str | Path]:
    # Without --no-agent JuiceFS opens a profiling port.
    return [installed("venv/bin/juicefs"), "--no-agent", "--no-color", *arguments]


class Volume:
    def __init__(self, cluster: Cluster, prefix: str = "m") -> None:
        self.cluster = cluster
        self.url = f"tikv://{cluster.endpoints}/{prefix}"
        # Each metadata key begins with these bytes. "A" and an inode number follow, or "C" and a counter name.
        self.key_prefix = prefix.encode() + b"\xfd"
        self._clients = 0

    def format(self, storage: Storage) -> None:
        """Create the volume, with its objects in a directory or in the cluster."""
        bucket = self.cluster.endpoints if storage == "tikv" else f"{self.cluster.directory}/objects/"
        self.run("format", "--storage", storage, "--bucket", bucket, "--trash-days", "0", self.url, NAME)

    def split_metadata(self, inode_ranges: int) -> None:
        """Spread the metadata over ranges, so that most transactions span several.

        Inode numbers are little-endian in keys, and a client takes them in sequence.
        """
        inodes = (self.key_prefix + b"A" + bytes([256 * n // inode_ranges]) for n in range(1, inode_ranges))
        self.cluster.split(*inodes, self.key_prefix + b"B", NAME.encode())

    def has_root_usage(self) -> bool:
        """Return whether the root directory's usage is stored. A client writes it only once a second."""
        key = self.key_prefix + b"U" + (1).to_bytes(8, "little")
        return bool(self.cluster.ask("txn", "scan", "--prefix", f"0x{key.hex()}", "--count")["count"])

    def uuid(self) -> str:
        output = self.run("status", self.url)
        status, _ = json.JSONDecoder().raw_decode(output, output.index("{\n"))
        return str(status["Setting"]["UUID"])

    def run(self, command: str, *arguments: str | Path, env: Mapping[str, str] | None = None, status: int = 0) -> str:
        """Run a `juicefs` command and return its output. JuiceFS logs some failures and still exits with 0."""
        output = run(_juicefs(command, *arguments), self.cluster.directory / f"juicefs-{command}.log", env, status)
        if status == 0:
            _reject(r"<(ERROR|FATAL)>", output)
        _reject("Unimplemented", output)
        return output

    @contextmanager
    def client(self) -> Iterator[WebDav]:
        """Start a client without caches, so that each operation reaches the cluster."""
        self._clients += 1
        address = free_address()
        log = self.cluster.directory / f"juicefs-client-{self.key_prefix[:-1].decode()}{self._clients}.log"
        options = ["--no-usage-report", "--metrics", free_address(), "--enable-proppatch", "--backup-meta", "0"]
        options += ["--cache-dir", "memory", "--cache-size", "0", "--attr-cache", "0", "--dir-entry-cache", "0"]
        with Process(_juicefs("webdav", *options, self.url, address), log) as process:
            process.wait_until_listening(address)
            yield WebDav(address)
            process.check_running()
            process.stop(signal.SIGTERM)
            _reject("Unimplemented", process.output())


def _reject(pattern: str, output: str) -> None:
    if found := re.search(f".*{pattern}.*", output):
        raise RuntimeError(f"JuiceFS logged: {found[0][:600]}")
