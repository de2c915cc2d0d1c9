"""Certificates from `cribwork cert`, and a cluster that uses them."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.cluster import Cluster, CommandFailed
from harness.ports import HOST
from harness.process import environment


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


class SecureCluster(Cluster):
    """A cluster whose nodes and commands use the certificates in `certs`, or none while that is None."""

    def __init__(self, directory: Path, certs: Path | None) -> None:
        super().__init__(directory)
        self.certs = certs

    def certs_flags(self) -> list[str]:
        return ["--certs-dir", str(self.certs)] if self.certs else []

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*self.certs_flags(), *flags])

    def ask(self, *arguments: str | int, binary: str | None = None) -> Any:
        return super().ask(*self.certs_flags(), *arguments, binary=binary)

    def modes(self) -> list[str | None]:
        """Return the TLS mode of each node."""
        return [node["tls"] for node in self.ask("nodes")]
