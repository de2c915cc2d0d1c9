"""One gRPC channel and its calls. Only this module and `_gevent` use gRPC."""

import json
import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import grpc

from . import _fork, _gevent, _web_proxy
from ._failure import Failure, from_status, unsent
from ._pending import Pending
from ._tls import Tls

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
_PROXY_HINT = "to connect directly, pass no_proxy=True to the client, or add the host to the variable no_proxy"


@dataclass(frozen=True)
class Settings:
    """How a client connects."""

    tls: Tls | None
    no_proxy: bool


class Connection:
    """A connection that no other shares, so that a load balancer chooses a node for it. It opens at its first call."""

    def __init__(self, address: str, settings: Settings) -> None:
        self.address = address
        self.closed: Pending[None] = Pending()
        self._process = os.getpid()
        self._proxy = None if settings.no_proxy else _web_proxy.describe(address)
        self._calls: set[Pending[bytes | Failure]] = set()
        self._is_retired = False
        self._channel: Any = None
        _fork.watch(self)
        # A fork waits for this as for a call.
        opening: Pending[bytes | Failure] = Pending()
        try:
            self._calls.add(opening)
            if refusal := self._refusal():
                raise refusal
            self._channel = self._open(settings.tls)
        finally:
            self._end(opening)
        _fork.install()

    @property
    def has_calls(self) -> bool:
        return not all(call.is_done for call in self._calls.copy())

    @property
    def is_inherited(self) -> bool:
        """Whether the process has forked with this connection open, which a server written in C can do."""
        return self._process != os.getpid() and not self.closed.is_done

    @property
    def is_connected(self) -> bool:
        # The public way to learn the state takes a thread that polls it.
        try:
            state = self._channel._channel.check_connectivity_state(False)
        except AttributeError:
            return True
        except ValueError:
            return False
        return bool(state == grpc.ChannelConnectivity.READY.value[0])

    def call(self, method: str, request: bytes, seconds: float) -> bytes | Failure:
        """Make a unary call in this thread."""
        running: Pending[bytes | Failure] = Pending()
        try:
            self._calls.add(running)
            return self.probe(method, request, seconds)
        finally:
            self._end(running)

    def probe(self, method: str, request: bytes, seconds: float) -> bytes | Failure:
        """Like `call`, but the connection does not stay open for it."""
        try:
            return self._refusal() or bytes(self._channel.unary_unary(method)(request, timeout=seconds))
        except (grpc.RpcError, ValueError) as error:
            return self._failure(error)

    @contextmanager
    def start(self, method: str, request: bytes, seconds: float) -> Iterator[Pending[bytes | Failure]]:
        """Make a unary call in the background. Leaving the block cancels it."""
        outcome: Pending[bytes | Failure] = Pending()
        future = None
        try:
            self._calls.add(outcome)
            try:
                if refusal := self._refusal():
                    outcome.complete(refusal)
                else:
                    future = self._channel.unary_unary(method).future(request, timeout=seconds)
                    future.add_done_callback(lambda done: outcome.complete(self._outcome(done)))
            except ValueError as error:
                outcome.complete(self._failure(error))
            yield outcome
        finally:
            if future is not None:
                future.cancel()
            self._end(outcome)

    def stream(self, method: str, request: bytes) -> Generator[bytes | Failure, None, None]:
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

    def retire(self) -> None:
        """Refuse new calls, and close the connection once the others have ended."""
        self._is_retired = True
        if not self._calls:
            self.close()

    def close(self) -> None:
        if self.is_inherited:
            return
        self._is_retired = True
        self.closed.complete(None)
        if self._channel is not None:
            self._channel.close()

    def _open(self, tls: Tls | None) -> Any:
        _gevent.prepare()
        # Without a scheme, gRPC would take a host such as "dns" or "unix" for one.
        target = f"dns:///{self.address}"
        options = [*_OPTIONS, ("grpc.enable_http_proxy", int(self._proxy is not None))]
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

    def _refusal(self) -> Failure | None:
        if self._is_retired or _fork.is_under_way():
            return unsent(f"the connection to {self.address} is closed")
        return None

    def _end(self, call: Pending[bytes | Failure]) -> None:
        self._calls.discard(call)
        if self._is_retired:
            self.retire()

    def _outcome(self, future: Any) -> bytes | Failure:
        if future.cancelled():
            return Failure("CANCELLED", "the call was cancelled")
        error = future.exception()
        return bytes(future.result()) if error is None else self._failure(error)

    def _failure(self, error: Any) -> Failure:
        if not isinstance(error, grpc.RpcError):
            # gRPC raises ValueError for a call on a closed channel. Any other comes from a signal handler.
            if not str(error).startswith("Cannot invoke RPC"):
                raise error
            return unsent(f"the connection to {self.address} is closed")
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
