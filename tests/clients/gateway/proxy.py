"""A gRPC proxy in front of a real node. It records the calls, and lets a test lose or change their messages."""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import groupby
from threading import Event
from typing import Any, NoReturn, Self

import grpc

from harness import rpc
from harness.ports import free_address
from harness.wait import PATIENCE

THREADS = 32


class Call:
    """One call of the client. `peer` identifies its connection."""

    def __init__(self, channel: Any, path: str, request: bytes, context: Any) -> None:
        self._channel, self._path, self._context = channel, path, context
        self.method, self.request, self.peer = path.rsplit("/", 1)[1], request, context.peer()

    def forward(self) -> Iterator[bytes]:
        """Yield the node's responses, and pass on its error."""
        responses = self._channel.unary_stream(self._path)(self.request)
        self._context.add_callback(responses.cancel)
        try:
            yield from responses
        except grpc.RpcError as error:
            self._context.set_trailing_metadata(error.trailing_metadata() or ())
            self._context.abort(error.code(), error.details() or "")

    def fail(self, status: str, code: str | None = None, message: str = "the proxy has failed this call") -> NoReturn:
        self._context.set_trailing_metadata([("cribwork-code", code)] if code else [])
        self._context.abort(grpc.StatusCode[status], message)
        raise AssertionError("abort returned")

    def on_end(self, callback: Callable[[], None]) -> None:
        if not self._context.add_callback(callback):
            callback()

    def wait_until_abandoned(self) -> None:
        ended = Event()
        self.on_end(ended.set)
        ended.wait()


Handler = Callable[[Call], Iterator[bytes]]


@dataclass(frozen=True)
class Fail:
    """Responds with a status, after the node has run the request if `delivered`."""

    status: str
    code: str | None = None
    delivered: bool = False

    def __call__(self, call: Call) -> Iterator[bytes]:
        if self.delivered:
            list(call.forward())
        call.fail(self.status, self.code)


LOSE_REQUEST = Fail("UNAVAILABLE")
LOSE_RESPONSE = Fail("UNAVAILABLE", delivered=True)


def withhold_response(call: Call) -> Iterator[bytes]:
    list(call.forward())
    call.wait_until_abandoned()
    return iter(())


class Proxy:
    """A method's calls go to the handlers in `next`, one each, and then to that in `always`."""

    def __init__(self, node: str) -> None:
        self.address = free_address()
        self.next = defaultdict[str, deque[Handler]](deque)
        self.always = defaultdict[str, Handler](lambda: Call.forward)
        self._calls: list[Call] = []
        self._channel = rpc.connect(node)
        options = [("grpc.max_receive_message_length", -1)]
        self._server = grpc.server(ThreadPoolExecutor(THREADS), [self], options=options)
        self._server.add_insecure_port(self.address)

    def __enter__(self) -> Self:
        self._server.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stop(None).wait()
        self._channel.close()

    def stop_as_planned(self) -> None:
        """Stop as a node does: tell the clients, and let their calls end."""
        self._server.stop(PATIENCE).wait()

    def calls(self, method: str) -> list[Call]:
        return [call for call in self._calls if call.method == method]

    def methods(self) -> list[str]:
        """Return the methods of all calls so far, without health checks and repeats, which a slow machine causes."""
        calls = ((call.method, call.request) for call in self._calls if call.method != "Check")
        return [method for (method, _), _ in groupby(calls)]

    def service(self, details: Any) -> Any:
        """gRPC calls this to find a handler. On the wire, a unary call is a stream with one response."""

        def handle(request: bytes, context: Any) -> Iterator[bytes]:
            self._calls.append(call := Call(self._channel, details.method, request, context))
            planned = self.next[call.method]
            yield from (planned.popleft() if planned else self.always[call.method])(call)

        return grpc.unary_stream_rpc_method_handler(handle)
