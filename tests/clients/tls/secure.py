"""Certificates from `cribwork cert`, and a cluster that uses them."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.cluster import STORES, Cluster, CommandFailed
from harness.ports import HOST
from harness.process import environment

# Every refusal for lack of a right contains this.
DENIED = "CW-AUTH-DENIED"


def cert(directory: Path, *arguments: str) -> None:
    """Run a `cribwork cert` command that needs no cluster."""
    command = [os.environ["CRIBWORK"], "--certs-dir", str(directory), "cert", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)
    if result.returncode != 0:
        raise CommandFailed(result)


def issue(directory: Path) -> Path:
    """Create both authorities, a certificate for the nodes, and one for root."""
    cert(directory, "init")
    cert(directory, "node", HOST)
    cert(directory, "user", "root")
    return directory


def user_files(directory: Path, user: str) -> dict[str, str]:
    """Return a user's files, by the names that TiKV's clients give their options."""
    files = {"ca": "ca.crt", "cert": f"user.{user}.crt", "key": f"user.{user}.key"}
    return {option: str(directory / name) for option, name in files.items()}


def query(options: Mapping[str, str]) -> str:
    """Return options as the query of a JuiceFS URL."""
    return "?" + "&".join(f"{option}={value}" for option, value in options.items())


class SecureCluster(Cluster):
    """A cluster whose nodes and commands use the certificates in `certs`, or none while that is None."""

    def __init__(self, directory: Path, certs: Path | None, stores: Sequence[int] = STORES) -> None:
        super().__init__(directory, stores=stores)
        self.certs = certs

    def certs_flags(self) -> list[str]:
        return ["--certs-dir", str(self.certs)] if self.certs else []

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*self.certs_flags(), *flags])

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        return super().ask(*self.certs_flags(), *arguments, binary=binary)

    def add_user(self, name: str) -> None:
        """Create a user, and give it a new role of the same name."""
        self.ask("user", "create", name)
        self.ask("role", "create", name)
        self.ask("user", "grant", name, name)

    def grant(self, role: str, right: str, prefix: bytes, spaces: Sequence[str] = ("raw", "txn")) -> None:
        for space in spaces:
            self.ask("role", "grant", role, right, "--space", space, "--prefix", f"0x{prefix.hex()}")

    def modes(self) -> list[str | None]:
        """Return the TLS mode of each node."""
        return [node["tls"] for node in self.ask("nodes")]
