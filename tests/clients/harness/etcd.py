"""Servers of the etcd v3 API (Cribwork and a real etcd), and two clients for them: etcdctl and the JSON gateway."""

import base64
import http.client
import json
import signal
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from harness.cluster import STORES, Cluster, CommandFailed, started
from harness.ports import free_address
from harness.process import Process, installed, run
from harness.wait import PATIENCE, wait_for

# Paths below the directory of install.sh.
CURRENT_ETCD = "bin/etcd"
DEBIAN_ETCD = "debian/usr/bin/etcd"
DEBIAN_ETCDCTL = "debian/usr/bin/etcdctl"
CURRENT_ETCDCTL = "bin/etcdctl"
# The program that checks and restores snapshots for each server.
SNAPSHOT_TOOLS = {CURRENT_ETCD: "bin/etcdutl", DEBIAN_ETCD: DEBIAN_ETCDCTL}


@dataclass(frozen=True)
class Endpoints:
    """Where a client connects. `certs` is a directory of `cribwork cert`; `user` names the client's certificate."""

    addresses: tuple[str, ...]
    certs: Path | None = None
    user: str | None = "root"

    @property
    def urls(self) -> str:
        """The URLs, separated by commas."""
        return ",".join(f"{'https' if self.certs else 'http'}://{address}" for address in self.addresses)

    def as_user(self, user: str | None) -> Endpoints:
        """Return the same endpoints with the certificate of another user, or with none."""
        return replace(self, user=user)

    def tls_files(self) -> dict[str, Path]:
        """Return the client's files by the names of etcdctl's flags: `cacert`, `cert` and `key`."""
        if not self.certs:
            return {}
        files = {"cacert": "ca.crt"}
        if self.user:
            files |= {"cert": f"user.{self.user}.crt", "key": f"user.{self.user}.key"}
        return {flag: self.certs / name for flag, name in files.items()}


def encode(data: str | bytes) -> str:
    """Return a key or value as the JSON gateway takes it."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


class GatewayError(RuntimeError):
    """The JSON gateway answered with an HTTP status other than 200."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"HTTP {status}: {body.decode(errors='replace')}")
        self.status = status
        self.body = body


class Gateway:
    """A client of the JSON gateway at the first endpoint. It never retries."""

    def __init__(self, endpoints: Endpoints, timeout: float = PATIENCE, token: str = "") -> None:
        self.token = token
        self._endpoints = endpoints
        self._timeout = timeout

    def connect(self) -> http.client.HTTPConnection:
        address, files = self._endpoints.addresses[0], self._endpoints.tls_files()
        if not files:
            return http.client.HTTPConnection(address, timeout=self._timeout)
        context = ssl.create_default_context(cafile=files["cacert"])
        if "cert" in files:
            context.load_cert_chain(files["cert"], files["key"])
        return http.client.HTTPSConnection(address, timeout=self._timeout, context=context)

    def fetch(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Return the status and the body of a response."""
        with closing(self.connect()) as connection:
            connection.request(method, path, body, {"Authorization": self.token} if self.token else {})
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method: str, path: str, body: bytes | None = None) -> Any:
        status, answer = self.fetch(method, path, body)
        if status != 200:
            raise GatewayError(status, answer)
        return json.loads(answer)

    def call(self, path: str, **fields: object) -> Any:
        """Make a unary call, such as `call("kv/range", key=encode("a"))`."""
        return self.request("POST", f"/v3/{path}", json.dumps(fields).encode())

    def log_in(self, name: str, password: str) -> Gateway:
        """Return a client that sends this user's token."""
        token = self.call("auth/authenticate", name=name, password=password)["token"]
        return Gateway(self._endpoints, self._timeout, token)

    def put(self, key: str | bytes, value: str | bytes, **fields: object) -> int:
        """Write a key and return the revision."""
        return int(self.call("kv/put", key=encode(key), value=encode(value), **fields)["header"]["revision"])

    def get(self, key: str | bytes, **fields: object) -> bytes | None:
        pairs = self.call("kv/range", key=encode(key), **fields).get("kvs")
        return base64.b64decode(pairs[0].get("value", "")) if pairs else None

    def revision(self) -> int:
        return int(self.call("kv/range", key=encode("\0"), count_only=True)["header"]["revision"])

    def is_healthy(self) -> bool:
        try:
            return bool(self.request("GET", "/health")["health"] == "true")
        except OSError, http.client.HTTPException, GatewayError:
            return False


class Etcdctl:
    """etcdctl, by default Debian's. `flags` go before every command. Without `schemes`, it gets bare addresses."""

    def __init__(self, endpoints: Endpoints, *flags: str, schemes: bool = True, binary: str = DEBIAN_ETCDCTL) -> None:
        listed = endpoints.urls if schemes else ",".join(endpoints.addresses)
        self._prefix = [str(installed(binary)), f"--endpoints={listed}"]
        self._prefix += [f"--dial-timeout={PATIENCE:.0f}s", f"--command-timeout={PATIENCE:.0f}s"]
        self._prefix += [*(f"--{flag}={path}" for flag, path in endpoints.tls_files().items()), *flags]

    def command(self, *arguments: str | int | Path) -> list[str]:
        """Return a command line, for a `Process` that keeps running."""
        return [*self._prefix, *map(str, arguments)]

    def attempt(self, *arguments: str | int | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = self.command(*arguments)
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False)

    def __call__(self, *arguments: str | int | Path, stdin: str = "") -> str:
        """Run a command that must succeed, and return its standard output."""
        result = self.attempt(*arguments, stdin=stdin)
        if result.returncode != 0:
            raise CommandFailed(result)
        return result.stdout

    def json(self, *arguments: str | int | Path, stdin: str = "") -> Any:
        return json.loads(self("--write-out=json", *arguments, stdin=stdin))


class EtcdCluster(Cluster):
    """Cribwork nodes that serve the namespace `default`. With `certs`, all ports use TLS and commands run as root."""

    def __init__(
        self, directory: Path, certs: Path | None = None, flags: Sequence[str] = (), stores: Sequence[int] = STORES
    ) -> None:
        super().__init__(directory, stores=stores)
        self.certs = certs
        self.etcd_addresses = {store: free_address() for store in stores}
        self._certs_flags = ["--certs-dir", str(certs)] if certs else []
        self._flags = flags

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        address = self.etcd_addresses.setdefault(store, free_address())
        super().start(store, binary, ["--etcd-listen", address, *self._certs_flags, *self._flags, *flags])

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        return super().ask(*self._certs_flags, *arguments, binary=binary)

    def etcd(self, *stores: int) -> Endpoints:
        """Return the etcd ports of the given nodes, or of all nodes."""
        return Endpoints(tuple(self.etcd_addresses[store] for store in stores or self.etcd_addresses), self.certs)

    def pause(self, store: int) -> None:
        self.nodes[store].send(signal.SIGSTOP)

    def resume(self, store: int) -> None:
        self.nodes[store].send(signal.SIGCONT)

    def restart(self, store: int) -> None:
        """Kill a node unless it is down, start it, and wait until it serves."""
        if store in self.nodes:
            self.stop(store)
        self.start(store)
        self.wait_until_serving(store)

    def wait_until_serving(self, *stores: int) -> None:
        """Wait until the given nodes, or all running nodes, can make a linearizable read."""

        def serves(store: int) -> bool:
            self.nodes[store].check_running()
            return Gateway(self.etcd(store)).is_healthy()

        wait_for("the etcd ports to be healthy", lambda: all(map(serves, stores or self.nodes)))

    def etcd_leader(self, *stores: int) -> int:
        """Return the node that leads the namespace, once the given nodes, or all running nodes, name one of them."""
        asked = stores or tuple(self.nodes)
        named: set[int] = set()

        def agree() -> bool:
            nonlocal named
            try:
                named = {int(Gateway(self.etcd(store)).call("maintenance/status").get("leader", 0)) for store in asked}
            except OSError, GatewayError:
                return False
            return len(named) == 1 and named <= set(asked)

        wait_for("the nodes to agree on the leader of the namespace", agree)
        return named.pop()


@contextmanager
def running_etcd_cluster(
    directory: Path, certs: Path | None = None, flags: Sequence[str] = (), stores: Sequence[int] = STORES
) -> Iterator[EtcdCluster]:
    """As `running_cluster`, with an empty namespace at revision 1. `tls.secure.issue` creates `certs`."""
    cluster = EtcdCluster(directory, certs, flags, stores)
    with started(cluster):
        cluster.wait_until_serving()
        yield cluster


@contextmanager
def running_etcd(
    directory: Path,
    flags: Sequence[str] = (),
    binary: str = CURRENT_ETCD,
    snapshot: Path | None = None,
    certs: Path | None = None,
) -> Iterator[Endpoints]:
    """Run a real etcd of one member, empty or from `snapshot`. `directory` takes its data and `etcd.log`.

    With `certs`, which are those of its clients, it serves TLS, and `flags` must name its own certificate.
    """
    endpoints, peer = Endpoints((free_address(),), certs), f"http://{free_address()}"
    member = ["--name=real", f"--data-dir={directory / 'etcd'}"]
    member += [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=real={peer}"]
    if snapshot:
        run([installed(SNAPSHOT_TOOLS[binary]), "snapshot", "restore", snapshot, *member], directory / "restore.log")
    command = [str(installed(binary)), *member, f"--listen-peer-urls={peer}"]
    command += [f"--listen-client-urls={endpoints.urls}", f"--advertise-client-urls={endpoints.urls}"]
    with Process([*command, *flags], directory / "etcd.log") as process:

        def serves() -> bool:
            process.check_running()
            return Gateway(endpoints).is_healthy()

        wait_for("etcd to be healthy", serves)
        yield endpoints
        process.check_running()
