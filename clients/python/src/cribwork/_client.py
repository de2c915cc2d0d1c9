"""The asynchronous client. The blocking client wraps it, with another runtime."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, ClassVar, Concatenate, ParamSpec, Self, TypeVar, TypeVarTuple, overload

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
from .errors import Error
from .keys import Key, Span

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")
Parameters = ParamSpec("Parameters")

DEFAULT_ENDPOINT = "127.0.0.1:20160"
DEFAULT_TIMEOUT = 30.0


class AsyncClient:
    """A client of one cluster, for asyncio or Trio. Any event loop may use it. It connects at the first call.

    `endpoints` has the HOST:PORT of some nodes, or of a TCP load balancer in front of them: a list, or text with
    commas. `timeout` limits each call with its retries, in seconds, unless the call has its own. `no_proxy` ignores
    the web proxy that the environment names.

    If a task is cancelled in `run` or `apply`, its changes may still be made.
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
        self._caller = Caller(self._runtime, Endpoints(endpoints, Settings(tls, no_proxy)), keyspace or "", timeout)
        self._knows_keyspace = not keyspace

    @overload
    async def run(
        self,
        function: Callable[[AsyncTransaction, *Arguments], Awaitable[T]],
        *arguments: *Arguments,
        timeout: float | None = None,
    ) -> T: ...

    @overload
    async def run(
        self,
        function: Callable[[AsyncTransaction, *Arguments], T],
        *arguments: *Arguments,
        timeout: float | None = None,
    ) -> T: ...

    @overload
    async def run(
        self,
        function: Callable[Concatenate[AsyncTransaction, Parameters], Awaitable[T]],
        *arguments: Parameters.args,
        **keywords: Parameters.kwargs,
    ) -> T: ...

    @overload
    async def run(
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

        If something that it has read has changed, it is called again, so it must have no other effects. If it raises an
        exception, nothing is changed. A commit whose response is lost is repeated, and takes effect at most once. If no
        node reports its outcome in time, this raises `OutcomeUnknown`.

        A function that reads must be asynchronous. If it must run again after it has taken items from an iterator that
        it did not make itself, this raises `InvalidRequest`.

        `timeout` is not passed on. It covers all runs and waits. Without it, a wait has no limit while some node
        responds, and the client's timeout starts again after each.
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
        """Delete the keys with a prefix, or in a span, and return their number.

        That is atomic up to 10,000 keys, or 4 MiB of keys. A larger span takes several transactions, in key order and
        each with the timeout. If one fails, those before it stay committed.
        """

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
                if count:
                    error.add_note(f"Earlier batches have deleted {count} keys.")
                raise
            count += len(found)
            if not has_more:
                return count
            after = found[-1]

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> AsyncSnapshot:
        """Return the snapshot at the timestamp of a commit or a checkpoint, or else at the time of its first read.

        The timeout applies to each read, and to each page of a scan.
        """
        if timestamp is not None and timestamp <= 0:
            raise ValueError(f"{timestamp} is not a timestamp")
        seconds = self._caller.timeout(timeout)
        return AsyncSnapshot(Reader(self._caller, lambda: Deadline(seconds), timestamp or 0))

    async def apply(self, one_shot: OneShot, *, timeout: float | None = None) -> Applied:
        """Run a one-shot transaction, or raise `ConditionFailed`.

        Without a receipt, a lost response raises `OutcomeUnknown` at once.
        """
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
        """Open a change feed of some prefixes or spans, or of all keys.

        It starts after a position or a timestamp. By default it starts now, and continues the snapshot at
        `feed.position.timestamp`. The timeout limits the wait for each event, and may be `math.inf`.

        `cursor` names a position that the cluster stores, and that `feed.commit` moves. If it exists, the feed starts
        there, and needs the same keys as before, unless `reset` is set. The cluster keeps the history after a cursor
        while that is at most `max_lag` seconds behind, by default a day.
        """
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
