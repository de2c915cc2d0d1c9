"""An S3 server on loopback: moto."""

import http.client
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from harness.ports import free_address
from harness.process import Process, installed
from harness.wait import PATIENCE

BUCKET = "backups"
KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}


class Server:
    def __init__(self, address: str) -> None:
        self.address = address
        self.variables = KEYS | {"AWS_ENDPOINT_URL": f"http://{address}", "AWS_REGION": "us-east-1"}

    def request(self, method: str, name: str, body: bytes = b"") -> bytes:
        """Send a request for the bucket or an object in it. moto reads the key id, but checks no signature."""
        credential = "test/20260101/us-east-1/s3/aws4_request"
        headers = {"Authorization": f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature=0"}
        with closing(http.client.HTTPConnection(self.address, timeout=PATIENCE)) as connection:
            connection.request(method, f"/{BUCKET}/{name}", body, headers)
            response = connection.getresponse()
            if response.status >= 300:
                raise OSError(f"{method} {name}: status {response.status}")
            return response.read()


@contextmanager
def running_server(directory: Path) -> Iterator[Server]:
    """Start a server with one empty bucket."""
    server = Server(free_address())
    host, port = server.address.split(":")
    command: list[str | Path] = [installed("venv/bin/moto_server"), "--host", host, "--port", port]
    with Process(command, directory / "moto.log", KEYS | {"AWS_EC2_METADATA_DISABLED": "true"}) as process:
        process.wait_until_listening(server.address)
        server.request("PUT", "")
        yield server
