"""The blocking forms of the classes. They hold no logic, and the asynchronous forms have the details of each method."""

import inspect
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Self, TypeVar, TypeVarTuple

from . import coordinator_pb2 as pb
from ._changes import Changes
from ._client import DEFAULT_ENDPOINT, DEFAULT_TIMEOUT, AsyncClient
from ._events import Change, Checkpoint, Position
from ._feed import AsyncFeed
from ._inputs import Inputs
from ._one_shot import Applied, OneShot
from ._run import run
from ._runtime import Blocking, finish
from ._scan import Row, Rows
from ._snapshot import AsyncSnapshot, Reads
from ._timing import Deadline
from ._tls import Tls
from ._transaction import AsyncTransaction
from .errors import Closed
from .keys import Key, Span

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class _Rows:
    def __init__(self, inner: Rows) -> None:
        self._inner = inner

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Row:
        if not finish(self._inner.fill()):
            raise StopIteration
        return self._inner.take()

    def close(self) -> None:
        """End the scan, as for a generator."""
        finish(self._inner.aclose())


class _Events:
    def __init__(self, feed: "Feed") -> None:
        self._feed = feed

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change | Checkpoint:
        try:
            return self._feed.next()
        except Closed:
            raise StopIteration from None


class _Reads:
    _inner: Reads

    def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        return finish(self._inner.get(key))

    def get_int(self, key: Key) -> int:
        """Return the integer of a key, or 0 if it is absent."""
        return finish(self._inner.get_int(key))

    def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return the values of keys, in one round trip if they are small."""
        return finish(self._inner.get_many(keys))

    def scan(
        self, keys: Key | Span = b"", *, limit: int | None = None, reverse: bool = False, keys_only: bool = False
    ) -> Iterator[Row]:
        """Iterate over the rows with a prefix, or in a span, in key order. They are fetched a page at a time."""
        return _Rows(self._inner._scan(keys, limit, reverse, keys_only))


class Snapshot(_Reads):
    """Reads at one timestamp, and takes no locks. Threads may share it. See `AsyncSnapshot`."""

    _inner: AsyncSnapshot

    def __init__(self, inner: AsyncSnapshot) -> None:
        self._inner = inner

    def timestamp(self) -> int:
        """Return the timestamp of the snapshot. If no read has chosen it yet, fetch one."""
        return finish(self._inner.timestamp())


class Transaction(_Reads, Changes):
    """Reads one snapshot and its own changes, which it keeps until the commit. See `AsyncTransaction`."""

    _inner: AsyncTransaction

    def __init__(self, inner: AsyncTransaction) -> None:
        self._inner = inner

    @property
    def commit_ts(self) -> int | None:
        """Set once this run has committed changes."""
        return self._inner.commit_ts

    def _change(self, change: pb.Change) -> None:
        self._inner._change(change)


class Feed:
    """Delivers each committed change once, in commit order. See `AsyncFeed`."""

    def __init__(self, inner: AsyncFeed) -> None:
        self._inner = inner

    @property
    def position(self) -> Position:
        """The position after the last event that was delivered."""
        return self._inner.position

    def next(self) -> Change | Checkpoint:
        """Wait for the next event. No exception loses one, so after `DeadlineExceeded` this may be called again."""
        finish(self._inner._fill())
        return self._inner._take()

    def close(self) -> None:
        """End the feed, and any loop over it. Any thread may call this."""
        finish(self._inner.close())

    def __iter__(self) -> Iterator[Change | Checkpoint]:
        return _Events(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Core(AsyncClient):
    _runtime = Blocking()


class Client:
    """A client of one cluster. Threads, greenlets and forked processes may use it. It connects at the first call.

    `endpoints` has the HOST:PORT of some nodes, or of a TCP load balancer in front of them: a list, or text with
    commas. `timeout` limits each call with its retries, in seconds, unless the call has its own. `no_proxy` ignores
    the web proxy that the environment names.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = DEFAULT_ENDPOINT,
        *,
        keyspace: str | None = None,
        tls: Tls | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        no_proxy: bool = False,
    ) -> None:
        self._inner = _Core(endpoints, keyspace=keyspace, tls=tls, timeout=timeout, no_proxy=no_proxy)

    def run(
        self, function: Callable[[Transaction, *Arguments], T], *arguments: *Arguments, timeout: float | None = None
    ) -> T:
        """Call `function(transaction, *arguments)`, commit its changes, and return its result.

        After a conflict it is called again, so it must have no other effects. See `AsyncClient.run`.
        """

        async def call(transaction: AsyncTransaction) -> T:
            result = function(Transaction(transaction), *arguments)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("the function is asynchronous: use AsyncClient")
            return result

        caller = self._inner._caller
        deadline = Deadline(caller.timeout(timeout))
        return finish(run(caller, AsyncTransaction, call, Inputs(function, arguments), deadline))

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> Snapshot:
        """Return the snapshot at the timestamp of a commit or a checkpoint, or else at the time of its first read."""
        return Snapshot(self._inner.snapshot(timestamp, timeout=timeout))

    def apply(self, one_shot: OneShot, *, timeout: float | None = None) -> Applied:
        """Run a one-shot transaction, or raise `ConditionFailed`. See `AsyncClient.apply`."""
        return finish(self._inner.apply(one_shot, timeout=timeout))

    def follow(self, *keys: Key | Span, after: Position | int | None = None, timeout: float | None = None) -> Feed:
        """Open a change feed of some prefixes or spans, or of all keys. See `AsyncClient.follow`."""
        return Feed(finish(self._inner.follow(*keys, after=after, timeout=timeout)))

    def close(self) -> None:
        """End all feeds, and close the connection once its requests have returned. Later calls raise `Closed`."""
        finish(self._inner.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
