"""One gRPC channel and its calls. Only this module and `_gevent` use gRPC."""

import importlib
import json
import os
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import grpc

from . import _fork, _threads, _web_proxy
from ._failure import Failure, from_status, unsent
from ._pending import Pending
from ._tls import Tls
from .errors import Error

# gRPC would import this for the first channel. A second thread or a forked process could then find it half imported.
with suppress(ImportError):
    importlib.import_module("grpc._channel")

RESPONSE_BYTES_MAX = 64 << 20

# gRPC tries the addresses of a name in this order, a quarter of a second apart, and keeps the first that responds.
_RANDOM_ORDER = {"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": True}}]}
_OPTIONS = (
    ("grpc.max_receive_message_length", RESPONSE_BYTES_MAX),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.service_config", json.dumps(_RANDOM_ORDER)),
    # A configuration from DNS could have gRPC repeat calls.
    ("grpc.service_config_disable_resolution", 1),
)
# A long poll is silent, so only pings show that its node is frozen or gone.
_WAIT_OPTIONS = (
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 4000),
    ("grpc.http2.ping_timeout_ms", 4000),
    ("grpc.http2.max_pings_without_data", 0),
    # Despite its name, this limits the time to connect.
    ("grpc.min_reconnect_backoff_ms", 6000),
)
_PROXY_HINT = "to connect directly, pass no_proxy=True to the client, or add the host to the variable no_proxy"


@dataclass(frozen=True)
class Settings:
    """How a client connects."""

    tls: Tls | None
    no_proxy: bool


class Request(NamedTuple):
    method: str
    payload: bytes
    seconds: float
    # A write does not wait for a new connection. If its time ended there, it would count as lost.
    needs_connection: bool = False


class Connection:
    """A connection that no other shares, so that a load balancer chooses a node for it. It opens at its first call."""

    def __init__(self, address: str, settings: Settings, *, is_for_waits: bool = False) -> None:
        if sys.is_finalizing():
            raise Error("gRPC cannot connect while the program exits", hint="make the call earlier, or through atexit")
        self.address = address
        self.closed: Pending[None] = Pending()
        self.used_at = time.monotonic()
        """When its last call has ended."""
        self._is_for_waits = is_for_waits
        self._process = os.getpid()
        self._proxy = None if settings.no_proxy else _web_proxy.describe(address)
        self._calls: set[Pending[bytes | Failure]] = set()
        # Why the connection takes no new calls.
        self._retired: Failure | None = None
        self._channel: Any = None
        _fork.watch(self)
        # A fork waits for this as for a call.
        opening: Pending[bytes | Failure] = Pending()
        try:
            self._calls.add(opening)
            if refusal := self._refusal():
                raise refusal
            self._channel = _threads.run(lambda: self._open(settings.tls))
            _fork.install()
        finally:
            self._end(opening)

    @property
    def has_calls(self) -> bool:
        """Whether a fork should wait. A poll would take too long, and loses nothing if it is cancelled."""
        if self._is_for_waits and self._channel is not None:
            return False
        return not self.closed.is_done and not all(call.is_done for call in self._calls.copy())

    @property
    def call_count(self) -> int:
        return len(self._calls)

    @property
    def takes_calls(self) -> bool:
        return self._retired is None and self._process == os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether the process has forked with this connection open, which a server written in C can do."""
        return self._process != os.getpid() and not self.closed.is_done

    def call(self, request: Request) -> bytes | Failure:
        """Make a unary call, and block until it ends."""
        running: Pending[bytes | Failure] = Pending()
        try:
            self._calls.add(running)
            return _threads.run(lambda: self.probe(request))
        finally:
            self._end(running)

    def probe(self, request: Request) -> bytes | Failure:
        """Make a unary call in this thread. The connection does not stay open for it."""
        try:
            if refusal := self._refusal(needs_connection=request.needs_connection):
                return refusal
            return bytes(self._channel.unary_unary(request.method)(request.payload, timeout=request.seconds))
        except (grpc.RpcError, ValueError) as error:
            return self._failure(error)

    @contextmanager
    def start(self, request: Request) -> Iterator[Pending[bytes | Failure]]:
        """Make a unary call in the background. Leaving the block cancels it."""
        outcome: Pending[bytes | Failure] = Pending()
        futures: list[Any] = []

        def begin() -> None:
            try:
                if refusal := self._refusal(needs_connection=request.needs_connection):
                    outcome.complete(refusal)
                    return
                future = self._channel.unary_unary(request.method).future(request.payload, timeout=request.seconds)
            except (RuntimeError, ValueError) as error:
                outcome.complete(self._failure(error))
                return
            futures.append(future)
            future.add_done_callback(lambda done: outcome.complete(self._outcome(done)))

        def cancel() -> None:
            for future in futures:
                future.cancel()

        try:
            self._calls.add(outcome)
            _threads.post(begin)
            yield outcome
        finally:
            if not outcome.is_done:
                _threads.post(cancel)
            self._end(outcome)

    def stream(self, method: str, request: bytes) -> Generator[bytes | Failure]:
        """Yield the messages of a streaming call, and then why it has ended. Closing the connection ends it."""
        try:
            if refusal := self._refusal():
                yield refusal
                return
            yield from self._channel.unary_stream(method)(request)
        except (grpc.RpcError, ValueError) as error:
            yield self._failure(error)
        else:
            yield Failure("UNAVAILABLE", f"{self.address} has ended the stream")

    def retire(self, cause: Failure | None = None) -> None:
        """Refuse new calls, and close the connection once the others have ended."""
        self._retired = self._retired or cause or self._closed_failure()
        if not self._calls:
            self.close()

    def close(self) -> None:
        if self.is_inherited:
            return
        self._retired = self._retired or self._closed_failure()
        self.closed.complete(None)
        # Closing waits for a thread of gRPC, which no longer runs while the program exits.
        if self._channel is not None and not sys.is_finalizing():
            _threads.run(self._close_channel)

    def _close_channel(self) -> None:
        with _fork.closing():
            self._channel.close()

    def _open(self, tls: Tls | None) -> Any:
        # Without a scheme, gRPC would take a host such as "dns" or "unix" for one.
        target = f"dns:///{self.address}"
        options = [*_OPTIONS, ("grpc.enable_http_proxy", int(self._proxy is not None))]
        if self._is_for_waits:
            options += _WAIT_OPTIONS
        if tls is None:
            return grpc.insecure_channel(target, options)
        if tls.server_name:
            options.append(("grpc.ssl_target_name_override", tls.server_name))
        try:
            credentials = grpc.ssl_channel_credentials(*tls.read())
        except (OSError, ValueError) as error:
            # The files may be in the midst of a renewal.
            raise unsent(str(error)) from error
        return grpc.secure_channel(target, credentials, options)

    def _refusal(self, *, needs_connection: bool = False) -> Failure | None:
        """Return why a call cannot be sent, if that is so."""
        if self._retired:
            return unsent(self._retired.message, self._retired.hint)
        if _fork.is_under_way() or (needs_connection and self._must_connect()):
            return self._closed_failure()
        return None

    def _closed_failure(self) -> Failure:
        return unsent(f"the connection to {self.address} is closed")

    def _must_connect(self) -> bool:
        """Return whether a call would wait for a new connection."""
        # The public way to learn the state takes a thread that polls it.
        try:
            state = self._channel._channel.check_connectivity_state(False)
        except AttributeError:
            return False
        except ValueError:
            return True
        return state in (grpc.ChannelConnectivity.IDLE.value[0], grpc.ChannelConnectivity.CONNECTING.value[0])

    def _end(self, call: Pending[bytes | Failure]) -> None:
        self._calls.discard(call)
        self.used_at = time.monotonic()
        if self._retired:
            self.retire()

    def _outcome(self, future: Any) -> bytes | Failure:
        if future.cancelled():
            return Failure("CANCELLED", "the call was cancelled")
        error = future.exception()
        return bytes(future.result()) if error is None else self._failure(error)

    def _failure(self, error: Any) -> Failure:
        if not isinstance(error, grpc.RpcError):
            # gRPC raises ValueError for a call on a closed channel. After any other, the call may have begun.
            if str(error).startswith("Cannot invoke RPC"):
                return self._refusal() or self._closed_failure()
            return self.failure_on_the_way(Failure("INTERNAL", str(error)))
        if error.code().name == "CANCELLED" and self._retired and self.closed.is_done:
            return Failure("CANCELLED", self._retired.message, hint=self._retired.hint)
        metadata = dict(iter(error.trailing_metadata() or ()))
        status = error.code().name
        message = error.details() or status
        if code := metadata.get("cribwork-code"):
            return Failure(status, message, code, metadata.get("cribwork-hint", ""))
        return self.failure_on_the_way(from_status(status, message))

    def failure_on_the_way(self, failure: Failure) -> Failure:
        """Name the endpoint and the web proxy in a failure that no node has reported."""
        if self._proxy is None:
            failure.message = f"{self.address}: {failure.message}"
        else:
            failure.message = f"{self.address}, through the web proxy {self._proxy}: {failure.message}"
            failure.hint = _PROXY_HINT
        return failure

    def silence(self) -> Failure:
        """Return the failure of a call that has waited for this connection, and was not sent."""
        return self.failure_on_the_way(Failure("DEADLINE_EXCEEDED", "there was no response in time", was_sent=False))
