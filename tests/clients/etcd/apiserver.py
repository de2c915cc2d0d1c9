"""An unmodified kube-apiserver on loopback, with kubectl and a watch client."""

import http.client
import json
import secrets
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from harness.cluster import CommandFailed
from harness.etcd import Endpoints
from harness.ports import HOST, free_address
from harness.process import Process, run
from harness.wait import PATIENCE, wait_for

EVENT_TTL = 3


class Expired(RuntimeError):
    """A watch starts at a version that has been compacted."""


class KeepsEnding(RuntimeError):
    """A watch has ended ten times."""


class ApiServer:
    """The files and the clients of one kube-apiserver."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._address = free_address()
        self._token = secrets.token_hex()
        self._certificate, self._key = directory / "apiserver.crt", directory / "apiserver.key"
        request = ["openssl", "req", "-x509", "-noenc", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]
        request += ["-subj", "/CN=apiserver", "-addext", f"subjectAltName=IP:{HOST}"]
        run([*request, "-out", self._certificate, "-keyout", self._key], directory / "openssl.log")
        (directory / "tokens.csv").write_text(f"{self._token},tester,tester,system:masters\n")
        (directory / "kubeconfig").touch()

    def command(self, etcd: Endpoints) -> list[str]:
        files = etcd.tls_files()
        flags = {
            "etcd-servers": etcd.urls,
            "etcd-cafile": files["cacert"],
            "etcd-certfile": files["cert"],
            "etcd-keyfile": files["key"],
            # The tests compact when they need to.
            "etcd-compaction-interval": 0,
            # Without a cache, every list and watch of secrets reaches the store.
            "watch-cache-sizes": "secrets#0",
            "event-ttl": f"{EVENT_TTL}s",
            "bind-address": HOST,
            "advertise-address": HOST,
            "secure-port": self._address.split(":")[1],
            # The reconciler refuses to advertise a loopback address.
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "198.51.100.0/24",
            "tls-cert-file": self._certificate,
            "tls-private-key-file": self._key,
            "token-auth-file": self._directory / "tokens.csv",
            "anonymous-auth": "false",
            "service-account-issuer": f"https://{self._address}",
            "service-account-key-file": self._certificate,
            "service-account-signing-key-file": self._key,
        }
        return ["kube-apiserver", *(f"--{flag}={value}" for flag, value in flags.items())]

    def kubectl(self, *arguments: str, stdin: object = None) -> str:
        """Run a command that must succeed. `stdin` is sent as JSON."""
        command = ["kubectl", f"--server=https://{self._address}", f"--token={self._token}"]
        command += [f"--certificate-authority={self._certificate}", f"--kubeconfig={self._directory / 'kubeconfig'}"]
        command += [f"--cache-dir={self._directory / 'kubectl'}", *arguments]
        result = subprocess.run(
            command, input=json.dumps(stdin), capture_output=True, text=True, timeout=PATIENCE, check=False
        )
        if result.returncode != 0:
            raise CommandFailed(result)
        return result.stdout

    def write_kubeconfig(self) -> Path:
        """Write the file with which another component connects."""
        cluster = {"server": f"https://{self._address}", "certificate-authority": str(self._certificate)}
        parts = {"cluster": cluster, "user": {"token": self._token}, "context": {"cluster": "test", "user": "test"}}
        config = {f"{kind}s": [{"name": "test", kind: part}] for kind, part in parts.items()}
        path = self._directory / "component.kubeconfig"
        path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **config}))
        return path

    @contextmanager
    def open(self, path: str, patch: object = None) -> Iterator[http.client.HTTPResponse]:
        context = ssl.create_default_context(cafile=self._certificate)
        with closing(http.client.HTTPSConnection(self._address, timeout=PATIENCE, context=context)) as connection:
            headers = {"Authorization": f"Bearer {self._token}"}
            if patch is None:
                connection.request("GET", path, headers=headers)
            else:
                headers["Content-Type"] = "application/merge-patch+json"
                connection.request("PATCH", path, json.dumps(patch), headers)
            yield connection.getresponse()

    def get(self, path: str) -> Any:
        with self.open(path) as response:
            return json.load(response)

    def patch(self, path: str, fields: object) -> int:
        """Merge `fields` into an object, and return the HTTP status."""
        with self.open(path, fields) as response:
            return response.status

    def is_ready(self) -> bool:
        try:
            with self.open("/readyz") as response:
                return response.status == 200
        except OSError:
            return False

    def watch(self, path: str, version: str) -> Iterator[tuple[str, Any]]:
        """Yield the type and object of each event after `version`. As client-go does, resume a watch that ends."""
        for _ in range(10):
            with self.open(f"{path}?watch=true&resourceVersion={version}") as response:
                assert response.status == 200, response.read()
                for event in map(json.loads, response):
                    if event["type"] != "ERROR":
                        version = event["object"]["metadata"]["resourceVersion"]
                        yield event["type"], event["object"]
                    elif event["object"]["code"] == 410:
                        raise Expired(event["object"]["message"])
        raise KeepsEnding(f"the watch of {path} keeps ending")


@contextmanager
def running_apiserver(directory: Path, etcd: Endpoints, *flags: str) -> Iterator[ApiServer]:
    """`flags` override those of `ApiServer.command`."""
    server = ApiServer(directory)
    with Process([*server.command(etcd), *flags], directory / "kube-apiserver.log") as process:

        def is_ready() -> bool:
            process.check_running()
            return server.is_ready()

        wait_for("kube-apiserver to be ready", is_ready, interval=0.5)
        yield server
        process.check_running()
