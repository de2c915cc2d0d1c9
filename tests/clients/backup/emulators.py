"""Emulators of Azure Blob Storage and Google Cloud Storage on loopback: Azurite and fake-gcs-server."""

import base64
import hmac
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from email.utils import formatdate
from pathlib import Path
from urllib.parse import urlencode

from backup.relay import Request, Response, send
from backup.s3 import BUCKET
from harness.ports import free_address
from harness.process import Process, installed, run

ACCOUNT, KEY, VERSION = "tester", base64.b64encode(b"key-of-the-tests").decode(), "2023-11-03"


def _sign(*lines: str) -> str:
    return base64.b64encode(hmac.digest(base64.b64decode(KEY), "\n".join(lines).encode(), "sha256")).decode()


class Azurite:
    url = f"az://{BUCKET}"

    def __init__(self, address: str) -> None:
        self.address = address

    def variables(self, endpoint: str) -> dict[str, str]:
        fields = f"AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={endpoint}/{ACCOUNT};"
        return {"AZURE_STORAGE_CONNECTION_STRING": fields}

    def forward(self, request: Request) -> Response:
        response = send(self.address, request)
        # Azurite has another code for this than Azure.
        if b"contentMD5 doesn't match" in response.body:
            return replace(response, body=response.body.replace(b"InvalidOperation", b"Md5Mismatch"))
        return response

    def sas_token(self) -> str:
        """Return a shared access signature for the whole account."""
        fields = {"sp": "rwdlc", "ss": "b", "srt": "co", "se": "2100-01-01T00:00:00Z", "sv": VERSION}
        signature = _sign(ACCOUNT, fields["sp"], fields["ss"], fields["srt"], "", fields["se"], "", "", VERSION, "", "")
        return urlencode(fields | {"sig": signature})

    def create_container(self) -> None:
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": VERSION}
        target = f"/{ACCOUNT}/{BUCKET}?restype=container&{self.sas_token()}"
        response = self.forward(Request("PUT", target, headers))
        assert response.status == 201, response


@contextmanager
def running_azurite(directory: Path) -> Iterator[Azurite]:
    server = Azurite(free_address())
    host, port = server.address.split(":")
    command: list[str | Path] = [installed("azurite/node_modules/.bin/azurite-blob"), "--disableTelemetry"]
    command += ["--inMemoryPersistence", "--blobHost", host, "--blobPort", port]
    with Process(command, directory / "azurite.log", {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}) as process:
        process.wait_until_listening(server.address)
        server.create_container()
        yield server


class FakeGcs:
    """The emulator lists, reads and deletes through the XML API, but has conditional uploads only in the JSON API.

    So `forward` translates uploads, and compares their checksum with the one that the emulator has computed.
    """

    url = f"gs://{BUCKET}"

    def __init__(self, address: str, key_file: Path) -> None:
        self.address = address
        self._key_file = key_file

    def variables(self, endpoint: str) -> dict[str, str]:
        return {"GOOGLE_APPLICATION_CREDENTIALS": str(self._key_file), "GOOGLE_BASE_URL": endpoint}

    def forward(self, request: Request) -> Response:
        # A JSON web token, which the client signs with the key of the service account.
        if not request.headers["authorization"].startswith("Bearer ey"):
            return Response(401)
        if request.method != "PUT":
            return send(self.address, Request(request.method, request.target))
        _, bucket, name = request.target.split("/", 2)
        query = f"uploadType=media&name={name}&ifGenerationMatch={request.headers['x-goog-if-generation-match']}"
        response = send(self.address, Request("POST", f"/upload/storage/v1/b/{bucket}/o?{query}", body=request.body))
        if response.status != 200:
            return response
        stored = json.loads(response.body)
        if request.headers["x-goog-hash"] != f"crc32c={stored['crc32c']}":
            send(self.address, Request("DELETE", request.target))
            return Response(400, body=b"<Error><Code>BadDigest</Code></Error>")
        return Response(200, {"etag": stored["etag"]})


@contextmanager
def running_fake_gcs(directory: Path) -> Iterator[FakeGcs]:
    key, key_file = directory / "gcs.key", directory / "gcs.json"
    run(["openssl", "genpkey", "-algorithm", "RSA", "-out", key], directory / "openssl.log")
    account = {"type": "service_account", "client_email": "tester@example.invalid", "private_key_id": "1"}
    key_file.write_text(json.dumps(account | {"private_key": key.read_text()}))
    (directory / "gcs" / BUCKET).mkdir(parents=True)
    server = FakeGcs(free_address(), key_file)
    host, port = server.address.split(":")
    command: list[str | Path] = [installed("bin/fake-gcs-server"), "-scheme", "http", "-host", host, "-port", port]
    command += ["-public-host", server.address, "-backend", "memory", "-data", directory / "gcs"]
    with Process(command, directory / "fake-gcs-server.log") as process:
        process.wait_until_listening(server.address)
        yield server
