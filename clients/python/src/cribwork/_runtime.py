"""All that differs between the blocking and the asyncio client: how each waits.

The rest of the package consists of coroutines that await only a `Runtime`. Those of `Blocking` never suspend, so
`finish` can run them without an event loop.
"""

import asyncio
import concurrent.futures
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Generic, Protocol, TypeVar

import grpc

from ._failure import Failure
from ._tls import Tls

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

RESPONSE_BYTES_MAX = 64 << 20


class Pending(Protocol, Generic[T_co]):
    def done(self) -> bool: ...
    def result(self) -> T_co: ...
    def cancel(self) -> bool: ...


class Runtime(ABC):
    """Channels and streams are gRPC's objects. Their errors are `grpc.RpcError`."""

    channels: Any

    @abstractmethod
    async def resolve(self, result: Any) -> Any:
        """Return the value of what a method of a channel has returned."""

    @abstractmethod
    async def read(self, stream: Any) -> bytes | None:
        """Return the next message of a stream, or None at its end."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...

    @abstractmethod
    def start(self, work: Coroutine[Any, Any, T]) -> Pending[T]:
        """Run a coroutine in the background."""

    @abstractmethod
    async def wait(self, started: Sequence[Any], seconds: float) -> None:
        """Wait until one of these results of `start` is done, for at most so long."""


class Asyncio(Runtime):
    channels = grpc.aio

    async def resolve(self, result: Any) -> Any:
        return await result

    async def read(self, stream: Any) -> bytes | None:
        message = await stream.read()
        return None if message is grpc.aio.EOF else bytes(message)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def start(self, work: Coroutine[Any, Any, T]) -> Pending[T]:
        return asyncio.create_task(work)

    async def wait(self, started: Sequence[Any], seconds: float) -> None:
        await asyncio.wait(started, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)


class Blocking(Runtime):
    channels = grpc

    async def resolve(self, result: Any) -> Any:
        return result

    async def read(self, stream: Any) -> bytes | None:
        return next(stream, None)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def start(self, work: Coroutine[Any, Any, T]) -> Pending[T]:
        future = concurrent.futures.Future[T]()
        future.set_running_or_notify_cancel()

        def main() -> None:
            try:
                future.set_result(finish(work))
            except Exception as error:
                future.set_exception(error)

        # An executor's thread would keep the program from exiting while a feed is open.
        threading.Thread(target=main, name="cribwork-feed", daemon=True).start()
        return future

    async def wait(self, started: Sequence[Any], seconds: float) -> None:
        concurrent.futures.wait(started, seconds, concurrent.futures.FIRST_COMPLETED)


def finish(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that uses the runtime `Blocking`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise RuntimeError("a blocking call has tried to suspend")


class Connection:
    """A connection that no other shares, so that a load balancer chooses a node for it. It opens at its first call."""

    def __init__(self, runtime: Runtime, address: str, tls: Tls | None) -> None:
        self._runtime, self.address = runtime, address
        options: list[tuple[str, object]] = [
            ("grpc.max_receive_message_length", RESPONSE_BYTES_MAX),
            ("grpc.use_local_subchannel_pool", 1),
        ]
        if tls is None:
            self._channel = runtime.channels.insecure_channel(address, options)
            return
        if tls.server_name:
            options.append(("grpc.ssl_target_name_override", tls.server_name))
        try:
            credentials = grpc.ssl_channel_credentials(*tls.read())
        except (OSError, ValueError) as error:
            # The files may be in the midst of a renewal.
            raise Failure("UNAVAILABLE", str(error)) from error
        self._channel = runtime.channels.secure_channel(address, credentials, options)

    async def call(self, method: str, request: bytes, seconds: float) -> bytes:
        try:
            return bytes(await self._runtime.resolve(self._channel.unary_unary(method)(request, timeout=seconds)))
        except grpc.RpcError as error:
            raise self._failure(error) from None

    def stream(self, method: str, request: bytes) -> Callable[[], Coroutine[Any, Any, bytes | Failure]]:
        """Start a streaming call, and return the function that reads its next message."""
        stream = self._channel.unary_stream(method)(request)

        async def read() -> bytes | Failure:
            try:
                message = await self._runtime.read(stream)
            except grpc.RpcError as error:
                return self._failure(error)
            return Failure("UNAVAILABLE", f"{self.address} has ended the stream") if message is None else message

        return read

    async def close(self) -> None:
        await self._runtime.resolve(self._channel.close())

    def _failure(self, error: Any) -> Failure:
        metadata = dict(iter(error.trailing_metadata() or ()))
        code, message = metadata.get("cribwork-code", ""), error.details() or error.code().name
        message = message if code else f"{self.address}: {message}"
        return Failure(error.code().name, message, code, metadata.get("cribwork-hint", ""))
