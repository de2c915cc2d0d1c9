"""An HTTP relay in front of an object store, which counts uploads and injects faults."""

import http.client
import itertools
import socket
import ssl
import struct
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Protocol
from urllib.parse import unquote

from harness.ports import HOST
from harness.wait import PATIENCE


@dataclass(frozen=True)
class Request:
    """Header names are in lower case."""

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""

    def uploads_data(self) -> bool:
        return self.method == "PUT" and unquote(self.target).partition("?")[0].endswith(".crib")


@dataclass(frozen=True)
class Response:
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    # The connection closes in the middle of the body.
    is_cut: bool = False


Forward = Callable[[Request], Response]
# Handles a request in place of the store. None resets the connection.
Fault = Callable[[Request, Forward], Response | None]


class Store(Protocol):
    url: str

    def variables(self, endpoint: str) -> dict[str, str]: ...

    def forward(self, request: Request) -> Response: ...


def send(address: str, request: Request) -> Response:
    """Send a request with its own `Host` header, if it has one, so that its signature stays valid."""
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request(request.method, request.target, request.body or None, dict(request.headers))
        response = connection.getresponse()
        return Response(response.status, {name.lower(): it for name, it in response.getheaders()}, response.read())


def refuse(status: int, code: str) -> Fault:
    return lambda _request, _forward: Response(status, body=f"<Error><Code>{code}</Code></Error>".encode())


def reset(_request: Request, _forward: Forward) -> None:
    """Lose the request."""


def lose_response(request: Request, forward: Forward) -> None:
    forward(request)


def cut_response(request: Request, forward: Forward) -> Response | None:
    response = forward(request)
    return replace(response, is_cut=True) if response.body else None


def damage_upload(request: Request, forward: Forward) -> Response | None:
    """Change the last byte of an upload, which only a checksum can reveal. Lose any other request."""
    if request.method != "PUT" or not request.body:
        return None
    return forward(replace(request, body=request.body[:-1] + bytes([request.body[-1] ^ 1])))


TRANSIENT_FAULTS: dict[str, Fault] = {
    "lost response": lose_response,
    "timeout": refuse(400, "RequestTimeout"),
    "cut response": cut_response,
    "conflict": refuse(409, "ConditionalRequestConflict"),
    "reset": reset,
    "throttling": refuse(503, "SlowDown"),
    "internal error": refuse(500, "InternalError"),
}


class Relay:
    """`choose` returns the fault for a request, or None to forward it. It is called for one request at a time."""

    def __init__(self, store: Store, endpoint: str) -> None:
        self.variables = store.variables(endpoint)
        self.choose: Callable[[Request], Fault | None] = lambda _: None
        # By HTTP method.
        self.faults: Counter[str] = Counter()
        # The bytes of the data files that the store has accepted.
        self.stored = 0
        self._store = store
        self._lock = threading.Lock()

    def fail_one_in(self, count: int, faults: Mapping[str, Fault] = TRANSIENT_FAULTS) -> None:
        numbers, cycle = itertools.count(1), itertools.cycle(faults.values())
        self.choose = lambda _: None if next(numbers) % count else next(cycle)

    def handle(self, request: Request) -> Response | None:
        with self._lock:
            if fault := self.choose(request):
                self.faults[request.method] += 1
        return fault(request, self._forward) if fault else self._forward(request)

    def _forward(self, request: Request) -> Response:
        response = self._store.forward(request)
        if request.uploads_data() and response.status < 300:
            with self._lock:
                self.stored += len(request.body)
        return response


class _Server(ThreadingHTTPServer):
    relay: Relay


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def log_message(self, *_: object) -> None:
        """Log nothing."""

    def handle(self) -> None:
        # The tests kill their clients, and some clients refuse the certificate.
        try:
            super().handle()
        except OSError:
            self.close_connection = True

    def do_GET(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(length := int(headers.get("content-length", 0)))
        request = Request(self.command, self.path, headers, body)
        response = self.server.relay.handle(request) if len(body) == length else None
        if response is None:
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()
            self.close_connection = True
            return
        self.send_response_only(response.status)
        for name, value in response.headers.items():
            if name not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body[: len(response.body) // 2] if response.is_cut else response.body)
        self.close_connection = response.is_cut

    do_PUT = do_POST = do_DELETE = do_GET


@contextmanager
def running_relay(store: Store, tls: ssl.SSLContext | None = None) -> Iterator[Relay]:
    with _Server((HOST, 0), _Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.relay = Relay(store, f"{'https' if tls else 'http'}://{HOST}:{server.server_port}")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.relay
        finally:
            server.shutdown()
