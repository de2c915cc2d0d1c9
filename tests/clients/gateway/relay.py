"""A TCP relay that can hold data back, forget its connections, or act as a web proxy."""

import socket
import struct
import time
from contextlib import suppress
from threading import Event, Thread
from typing import Self

from harness.ports import free_address

CHUNK_BYTES = 64 << 10


def _pair(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


class _Flow:
    """One connection of a client."""

    def __init__(self, near: socket.socket) -> None:
        self.sockets = [near]
        self.is_forgotten = False
        self.resets = False


class Relay:
    """Data passes only while `is_open` is set. With `tunnel_status`, a connection begins with HTTP's CONNECT."""

    def __init__(self, target: str, address: str | None = None) -> None:
        self.address = address or free_address()
        self.is_open = Event()
        self.is_open.set()
        self.tunnel_status: int | None = None
        self.used_at = time.monotonic()
        self._target = _pair(target)
        self._flows: list[_Flow] = []
        self._listener = socket.create_server(_pair(self.address))

    def __enter__(self) -> Self:
        Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_open.set()
        for it in [self._listener, *(it for flow in self._flows for it in flow.sockets)]:
            with suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)
            it.close()

    @property
    def connections(self) -> int:
        return len(self._flows)

    def forget(self, *, resets: bool = False) -> None:
        """Drop all further data of the present connections, or answer it with a reset. New ones work."""
        for flow in self._flows:
            flow.resets = resets
            flow.is_forgotten = True

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                self._flows.append(flow := _Flow(self._listener.accept()[0]))
                Thread(target=self._serve, args=[flow], daemon=True).start()

    def _serve(self, flow: _Flow) -> None:
        near = flow.sockets[0]
        with suppress(OSError):
            if self.tunnel_status:
                near.recv(CHUNK_BYTES)
                near.sendall(b"HTTP/1.1 %d Status\r\nContent-Length: 0\r\n\r\n" % self.tunnel_status)
                if self.tunnel_status != 200:
                    return
            flow.sockets.append(far := socket.create_connection(self._target))
            Thread(target=self._copy, args=[flow, far, near], daemon=True).start()
            self._copy(flow, near, far)

    def _copy(self, flow: _Flow, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(CHUNK_BYTES):
                self.is_open.wait()
                if flow.resets:
                    source.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    source.close()
                elif not flow.is_forgotten:
                    self.used_at = time.monotonic()
                    sink.sendall(data)
            if not flow.is_forgotten:
                sink.shutdown(socket.SHUT_WR)
