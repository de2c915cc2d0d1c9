"""The client for asyncio. The blocking client wraps it, with another runtime."""

from collections.abc import Awaitable, Callable, Sequence
from typing import ClassVar, Self, TypeVar, TypeVarTuple
from weakref import WeakSet

from . import coordinator_pb2 as pb
from ._caller import Caller
from ._endpoints import Endpoints
from ._events import Position
from ._feed import AsyncFeed
from ._one_shot import Applied, OneShot, apply
from ._runtime import Asyncio, Runtime
from ._snapshot import AsyncSnapshot, Reader
from ._timing import Deadline
from ._tls import Tls
from ._transaction import AsyncTransaction, run
from .keys import Key, Span

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

DEFAULT_ENDPOINT = "127.0.0.1:20160"
DEFAULT_TIMEOUT = 30.0


class AsyncClient:
    """A client of one cluster, for the tasks of one event loop. It connects when the first call needs it.

    `endpoints` has the HOST:PORT of some nodes, or of a TCP load balancer in front of them: a list, or text with
    commas. `timeout` limits each call with its retries, in seconds, unless the call has its own.

    If a task is cancelled in `run` or `apply`, its changes may still be made.
    """

    _runtime: ClassVar[Runtime] = Asyncio()

    def __init__(
        self,
        endpoints: str | Sequence[str] = DEFAULT_ENDPOINT,
        *,
        keyspace: str | None = None,
        tls: Tls | None = None,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        self._caller = Caller(self._runtime, Endpoints(self._runtime, endpoints, tls), keyspace or "", timeout)
        self._feeds: WeakSet[AsyncFeed] = WeakSet()
        self._knows_keyspace = not keyspace

    async def run(
        self,
        function: Callable[[AsyncTransaction, *Arguments], Awaitable[T]],
        *arguments: *Arguments,
        timeout: float | None = None,
    ) -> T:
        """Call `function(transaction, *arguments)`, commit its changes, and return its result.

        If something that it has read has changed, it is called again, so it must have no other effects. If it raises an
        exception, nothing is changed. A commit whose response is lost is repeated, and takes effect at most once. If no
        node reports its outcome in time, this raises `OutcomeUnknown`.
        """
        return await run(self._caller, lambda tx: function(tx, *arguments), Deadline(self._caller.timeout(timeout)))

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> AsyncSnapshot:
        """Return the snapshot at the timestamp of a commit or a checkpoint, or else at the time of its first read.

        The timeout applies to each request, so a scan may take longer.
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
        if not self._knows_keyspace:
            # A node of an older release would ignore the keyspace. A read in it succeeds only once there is none.
            await self._keyspace_prefix(deadline)
        return await apply(self._caller, one_shot, deadline)

    async def follow(
        self, *keys: Key | Span, after: Position | int | None = None, timeout: float | None = None
    ) -> AsyncFeed:
        """Open a change feed of some prefixes or spans, or of all keys.

        It starts after a position or a timestamp. By default it starts now, and continues the snapshot at
        `feed.position.timestamp`. The timeout limits the wait for each event, and may be `math.inf`.
        """
        seconds = self._caller.timeout(timeout)
        prefix = await self._keyspace_prefix(Deadline(seconds)) if self._caller.keyspace else b""
        feed = AsyncFeed(self._caller, prefix, keys, Position(after) if isinstance(after, int) else after, seconds)
        self._feeds.add(feed)
        if after is None:
            try:
                await feed.next()
            except BaseException:
                await feed.close()
                raise
        return feed

    async def close(self) -> None:
        """End all feeds, and close the connection once its requests have returned. Later calls raise `Closed`."""
        await self._caller.endpoints.close()
        for feed in list(self._feeds):
            await feed.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _keyspace_prefix(self, deadline: Deadline) -> bytes:
        response = await Reader(self._caller, lambda: deadline).read(pb.ReadRequest())
        self._knows_keyspace = True
        return response.keyspace_prefix
