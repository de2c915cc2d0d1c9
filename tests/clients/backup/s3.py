"""An S3 server on loopback: MinIO."""

import hashlib
import hmac
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from backup.relay import Request, Response, send
from harness.ports import free_address
from harness.process import Process, installed
from harness.wait import wait_for

BUCKET = "backups"
KEY_ID, SECRET, REGION = "tester", "secret-of-the-tests", "us-east-1"


class Server:
    url = f"s3://{BUCKET}"

    def __init__(self, address: str) -> None:
        self.address = address

    def variables(self, endpoint: str) -> dict[str, str]:
        """Return the environment of a command that reaches the server at this URL."""
        keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
        return keys | {"AWS_ENDPOINT_URL": endpoint, "AWS_REGION": REGION}

    def forward(self, request: Request) -> Response:
        return send(self.address, request)

    def request(self, method: str, name: str, query: str = "") -> bytes:
        """Send a signed request for the bucket or an object in it. `name` and `query` are in canonical form."""
        now, path, empty = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), f"/{BUCKET}/{name}", _sha256("")
        headers = {"host": self.address, "x-amz-content-sha256": empty, "x-amz-date": now}
        lines, signed = "".join(f"{header}:{value}\n" for header, value in headers.items()), ";".join(headers)
        canonical = "\n".join([method, path, query, lines, signed, empty])
        scope = f"{now[:8]}/{REGION}/s3/aws4_request"
        key = f"AWS4{SECRET}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{_sha256(canonical)}"]:
            key = hmac.digest(key, part.encode(), "sha256")
        fields = f"Credential={KEY_ID}/{scope}, SignedHeaders={signed}, Signature={key.hex()}"
        headers["authorization"] = f"AWS4-HMAC-SHA256 {fields}"
        response = self.forward(Request(method, f"{path}?{query}", headers))
        if response.status >= 300:
            raise OSError(f"{method} {name}: {response}")
        return response.body


def _sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


@contextmanager
def running_server(directory: Path) -> Iterator[Server]:
    """Start a server with one empty bucket."""
    server, root = Server(free_address()), directory / "minio"
    command: list[str | Path] = [installed("minio/bin/minio"), "server", "--quiet", "--address", server.address]
    command += ["--certs-dir", root / "certs", root / "data"]
    settings = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_SITE_REGION": REGION}
    settings |= {"MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off", "HOME": str(root)}
    with Process(command, directory / "minio.log", settings) as process:
        process.wait_until_listening(server.address)

        def is_ready() -> bool:
            process.check_running()
            return server.forward(Request("GET", "/minio/health/cluster")).status == 200

        wait_for("MinIO to be ready", is_ready)
        server.request("PUT", "")
        yield server
