"""A client of the console's HTTP routes."""

import http.client
import json
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness.cluster import Cluster
from harness.wait import PATIENCE
from tls.secure import SecureCluster, user_files

POST_HEADERS = {"Content-Type": "application/json", "X-Cribwork-Console": "1"}


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        assert self.headers["Content-Type"] == "application/json", self
        return json.loads(self.body)

    @property
    def error(self) -> tuple[int, str]:
        """The status and code of a JSON error."""
        fields = self.json()
        assert set(fields) == {"code", "message", "hint"}, self
        return self.status, fields["code"]


class Web:
    """Keeps its cookie, like a browser. With `user`, it sends that user's certificate."""

    def __init__(self, url: str, certs: Path | None = None, user: str | None = None) -> None:
        parts = urlsplit(url)
        self.address = parts.netloc
        self.origin = f"{parts.scheme}://{parts.netloc}"
        self.cookie = ""
        self._tls: ssl.SSLContext | None = None
        if parts.scheme == "https":
            assert certs
            self._tls = ssl.create_default_context(cafile=certs / "ca.crt")
            if user:
                files = user_files(certs, user)
                self._tls.load_cert_chain(files["cert"], files["key"])

    def connect(self) -> http.client.HTTPConnection:
        if self._tls:
            return http.client.HTTPSConnection(self.address, timeout=PATIENCE, context=self._tls)
        return http.client.HTTPConnection(self.address, timeout=PATIENCE)

    def request(
        self, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Reply:
        cookie = {"Cookie": self.cookie} if self.cookie else {}
        with closing(self.connect()) as connection:
            connection.request(method, path, body, {**cookie, **(headers or {})})
            response = connection.getresponse()
            self.cookie = response.getheader("Set-Cookie", self.cookie).split(";")[0]
            return Reply(response.status, response.headers, response.read())

    def get(self, path: str, headers: Mapping[str, str] | None = None) -> Reply:
        return self.request("GET", path, None, headers)

    def post(self, path: str, body: object, headers: Mapping[str, str] | None = None) -> Reply:
        return self.request("POST", path, json.dumps(body).encode(), {**POST_HEADERS, **(headers or {})})

    def json(self, path: str) -> Any:
        reply = self.get(path)
        assert reply.status == 200, reply
        return reply.json()

    def log_in(self, link: str) -> Reply:
        return self.post("/api/v1/login", {"token": link.split("#/login?token=")[1]})


def web_of(cluster: Cluster, store: int = 1, user: str | None = None) -> Web:
    certs = cluster.certs if isinstance(cluster, SecureCluster) else None
    return Web(f"{'https' if certs else 'http'}://{cluster.http_address(store)}", certs, user)
