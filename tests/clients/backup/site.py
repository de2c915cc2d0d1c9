"""A cluster with TLS and etcd ports, and readers for all that a restore must bring back."""

import json
import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from etcd.apiserver import ApiServer, running_apiserver
from harness.cluster import STORES, CommandFailed
from harness.etcd import Endpoints, Etcdctl
from harness.ports import free_address
from harness.process import environment
from tls.secure import SecureCluster, cert, issue

KINDS = "namespaces,configmaps,secrets,deployments,services"


class SecureSite(SecureCluster):
    """Nodes with certificates and etcd ports. Without `files`, it issues new certificates."""

    def __init__(self, directory: Path, files: Path | None = None, stores: Sequence[int] = STORES) -> None:
        self.files = files or issue(directory / "certs")
        super().__init__(directory, self.files, stores)
        self._etcd = {store: free_address() for store in stores}

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--etcd-listen", self._etcd[store], *flags])

    def etcd(self, user: str | None = "root") -> Endpoints:
        return Endpoints(tuple(self._etcd.values()), self.files, user)

    def options(self) -> list[str]:
        return ["--endpoints", self.endpoints, *self.certs_flags()]

    def rows(self, space: str, *options: str) -> dict[str, str]:
        """Export keys and values, both in hexadecimal."""
        command = [os.environ["CRIBWORK"], *self.options(), "--timeout", "180s", space, "export", *options]
        result = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)
        if result.returncode != 0:
            raise CommandFailed(result)
        lines = result.stdout.split("\n")[:-1]
        return {in_hex(row, "key"): in_hex(row, "value") for row in map(json.loads, lines)}

    def pairs(self, revision: int = 0) -> list[Any]:
        """Return all of Kubernetes' pairs, with their revisions."""
        return list(Etcdctl(self.etcd()).json("get", "", "--prefix", f"--rev={revision}")["kvs"])

    def policy(self) -> list[Any]:
        commands = [("user", "list"), ("role", "list"), ("cert", "list", "--revoked"), ("config", "get")]
        return [self.ask(*command) for command in commands]

    def enrol(self, user: str, rights: Sequence[tuple[str, str, bytes]]) -> None:
        """Create a user with a certificate. Each right is followed by its kind of keys and its prefix."""
        cert(self.files, "user", user)
        self.add_user(user)
        for right, space, prefix in rights:
            self.grant(user, right, prefix, [space])

    @contextmanager
    def kubernetes(self, *flags: str) -> Iterator[ApiServer]:
        with running_apiserver(self.directory, self.etcd("kubernetes"), *flags) as server:
            yield server


def in_hex(row: dict[str, str], field: str) -> str:
    return row[field].encode().hex() if field in row else row[f"{field}_hex"]


def objects(server: ApiServer) -> list[Any]:
    return list(json.loads(server.kubectl("get", KINDS, "--all-namespaces", "--output=json"))["items"])
