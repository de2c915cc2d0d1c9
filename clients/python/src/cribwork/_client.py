"""The asynchronous client. The blocking client wraps it, with another runtime."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, ClassVar, Concatenate, Self, overload

from . import coordinator_pb2 as pb
from ._caller import Caller
from ._changes import Ttl, Value
from ._connection import Settings
from ._cursor import CursorOptions, delete_cursor
from ._endpoints import Endpoints
from ._events import Position
from ._feed import AsyncFeed
from ._inputs import Inputs
from ._one_shot import Applied, OneShot, apply, request_of
from ._reader import Reader
from ._run import WatchedTransaction, run
from ._runtime import Asynchronous, Runtime
from ._snapshot import AsyncSnapshot
from ._timing import Deadline
from ._tls import Tls
from ._transaction import AsyncTransaction
from .errors import Error, OutcomeUnknown
from .keys import Key, Span

DEFAULT_ENDPOINT = "127.0.0.1:20160"
DEFAULT_TIMEOUT = 30.0


class AsyncClient:
    """A `Client` for asyncio, anyio or Trio. Any event loop may use it, and an `async with` block closes it.

    A transaction's function that reads must be declared with `async def`, and await each read. One that only makes
    changes may be an ordinary function.

    If you cancel a task during a call that writes, its changes may still be made.
    """

    _runtime: ClassVar[Runtime] = Asynchronous()

    def __init__(
        self,
        endpoints: str | Sequence[str] = DEFAULT_ENDPOINT,
        *,
        keyspace: str | None = None,
        tls: Tls | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        no_proxy: bool = False,
    ) -> None:
        """The constructor takes the options of `Client`."""
        self._caller = Caller(self._runtime, Endpoints(endpoints, Settings(tls, no_proxy)), keyspace or "", timeout)
        self._knows_keyspace = not keyspace

    @overload
    async def run[*Arguments, T](
        self,
        function: Callable[[AsyncTransaction, *Arguments], Awaitable[T]],
        *arguments: *Arguments,
        timeout: float | None = None,
    ) -> T: ...

    @overload
    async def run[*Arguments, T](
        self,
        function: Callable[[AsyncTransaction, *Arguments], T],
        *arguments: *Arguments,
        timeout: float | None = None,
    ) -> T: ...

    @overload
    async def run[**Parameters, T](
        self,
        function: Callable[Concatenate[AsyncTransaction, Parameters], Awaitable[T]],
        *arguments: Parameters.args,
        **keywords: Parameters.kwargs,
    ) -> T: ...

    @overload
    async def run[**Parameters, T](
        self,
        function: Callable[Concatenate[AsyncTransaction, Parameters], T],
        *arguments: Parameters.args,
        **keywords: Parameters.kwargs,
    ) -> T: ...

    # mypy cannot match variadic arguments with an implementation that also takes keywords.
    async def run(  # type: ignore[misc]
        self, function: Callable[..., Any], *arguments: Any, timeout: float | None = None, **keywords: Any
    ) -> Any:
        """Call `function(transaction, *arguments, **keywords)`, commit its changes, and return its result.

        After a conflict or a wait it is called again, so it must have no other effects. See `Client.run`.
        """

        async def call(transaction: WatchedTransaction) -> Any:
            return await transaction._outcome(lambda: function(transaction, *arguments, **keywords))

        return await run(self._caller, WatchedTransaction, call, Inputs(function, arguments, keywords), timeout)

    async def get(self, key: Key, *, timeout: float | None = None) -> bytes | None:
        """Return the newest value of a key, or None if it is absent."""
        return await self.snapshot(timeout=timeout).get(key)

    async def put(self, key: Key, value: Value, *, ttl: Ttl | None = None, timeout: float | None = None) -> None:
        """Set the value of a key, in a transaction of its own."""
        await self.run(lambda tx: tx.put(key, value, ttl=ttl), timeout=timeout)

    async def delete(self, key: Key, *, timeout: float | None = None) -> None:
        """Remove a key, in a transaction of its own."""
        await self.run(lambda tx: tx.delete(key), timeout=timeout)

    async def delete_span(self, keys: Key | Span, *, timeout: float | None = None) -> int:
        """Delete the keys with a prefix, or in a span, in one or more transactions. See `Client.delete_span`."""

        async def delete_batch(transaction: AsyncTransaction, after: bytes | None) -> tuple[list[bytes], bool]:
            found, has_more = await transaction._batch(keys, after)
            for key in found:
                transaction.delete(key)
            return found, has_more

        count = 0
        after: bytes | None = None
        while True:
            try:
                found, has_more = await self.run(delete_batch, after, timeout=timeout)
            except Error as error:
                if not count:
                    raise
                partial = f"{count} keys were deleted, and then: {error.message}"
                raise OutcomeUnknown(partial, hint="call delete_span again") from error
            count += len(found)
            if not has_more:
                return count
            after = found[-1]

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> AsyncSnapshot:
        """Return a snapshot of the data at the time of its first read, or at `timestamp`. See `Client.snapshot`."""
        if timestamp is not None and timestamp <= 0:
            raise ValueError(f"{timestamp} is not a timestamp")
        seconds = self._caller.timeout(timeout)
        return AsyncSnapshot(Reader(self._caller, lambda: Deadline(seconds), timestamp or 0))

    async def apply(self, one_shot: OneShot, *, timeout: float | None = None) -> Applied:
        """Run a one-shot transaction, or raise `ConditionFailed`. See `Client.apply`."""
        deadline = Deadline(self._caller.timeout(timeout))
        request = request_of(one_shot, self._caller.keyspace)
        if not self._knows_keyspace:
            # A node of an older release would ignore the keyspace. A read in it succeeds only once there is none.
            await self._keyspace_prefix(deadline)
        return await apply(self._caller, request, deadline)

    async def follow(
        self,
        *keys: Key | Span,
        after: Position | int | None = None,
        timeout: float | None = None,
        cursor: str | None = None,
        reset: bool = False,
        max_lag: float | None = None,
    ) -> AsyncFeed:
        """Open a change feed of some prefixes or spans, or of all keys. See `Client.follow`."""
        if cursor is None and (reset or max_lag is not None):
            raise ValueError("reset and max_lag need a cursor")
        seconds = self._caller.timeout(timeout)
        deadline = Deadline(seconds)
        self._caller.endpoints.check_open()
        prefix = await self._keyspace_prefix(deadline) if self._caller.keyspace else b""
        feed = AsyncFeed(self._caller, prefix, keys, Position(after) if isinstance(after, int) else after, seconds)
        if cursor is not None:
            await feed._open_cursor(CursorOptions(cursor, reset, max_lag), deadline)
        elif after is None:
            try:
                await feed._fill(deadline)
                feed._take()
            except BaseException:
                await feed.close()
                raise
        return feed

    async def delete_cursor(self, name: str, *, timeout: float | None = None) -> None:
        """Delete a cursor if it exists, so that it no longer holds back garbage collection."""
        await delete_cursor(self._caller, name, Deadline(self._caller.timeout(timeout)))

    async def close(self) -> None:
        """End all feeds and waits, and disconnect once other requests have returned. Later calls raise `Closed`."""
        self._caller.endpoints.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _keyspace_prefix(self, deadline: Deadline) -> bytes:
        response = await Reader(self._caller, lambda: deadline).read(pb.ReadRequest(), deadline)
        self._knows_keyspace = True
        return response.keyspace_prefix
