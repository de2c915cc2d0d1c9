"""The blocking forms of the classes. They hold no logic, and the asynchronous forms have the details of each method."""

import inspect
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Concatenate, NoReturn, ParamSpec, Self, TypeVar, TypeVarTuple, overload

from . import coordinator_pb2 as pb
from ._changes import Changes, Log, Ttl, Value
from ._client import DEFAULT_ENDPOINT, DEFAULT_TIMEOUT, AsyncClient
from ._events import Change, Checkpoint, Position
from ._feed import AsyncFeed
from ._inputs import Inputs
from ._one_shot import Applied, OneShot
from ._run import run
from ._runtime import Blocking, finish
from ._scan import Item, Row, Rows
from ._snapshot import AsyncSnapshot, Reads
from ._state import KeyState
from ._tls import Tls
from ._transaction import AsyncTransaction, LogEntry
from .errors import Closed
from .keys import Element, Key, Span

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")
Parameters = ParamSpec("Parameters")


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

    def timestamp(self) -> int:
        """Return the timestamp of the reads. If no read has chosen it yet, fetch one."""
        return finish(self._inner.timestamp())

    def now(self) -> float:
        """Return that timestamp as a Unix time, in seconds. It is on the cluster's clock, as deadlines are."""
        return finish(self._inner.now())

    def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        return finish(self._inner.get(key))

    def get_int(self, key: Key) -> int:
        """Return the integer of a key, or 0 if it is absent."""
        return finish(self._inner.get_int(key))

    def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return the values of keys, in one round trip if they are small."""
        return finish(self._inner.get_many(keys))

    def get_state(self, key: Key) -> KeyState:
        """Return the stored value of a key with its version and deadline. It ignores a transaction's own changes."""
        return finish(self._inner.get_state(key))

    def scan(
        self,
        keys: Key | Span = b"",
        *,
        after: Element = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Iterator[Row]:
        """Iterate over the rows with a prefix, or in a span, in key order. They are fetched a page at a time.

        `after` is the `key` of a row, or what follows a prefix that is a tuple.
        """
        return _Rows(self._inner._scan(keys, after, limit, reverse, keys_only))

    def first(self, keys: Key | Span = b"", *, after: Element = None, reverse: bool = False) -> Item | None:
        """Return the first row of this scan as an `Item`, or None if there is none."""
        return finish(self._inner.first(keys, after=after, reverse=reverse))

    def count(self, keys: Key | Span = b"", *, after: Element = None, limit: int | None = None) -> int:
        """Return the number of rows of this scan. It fetches their keys, so use `limit` if there may be many."""
        return finish(self._inner.count(keys, after=after, limit=limit))


class Snapshot(_Reads):
    """Reads at one timestamp, and takes no locks. Threads may share it. See `AsyncSnapshot`."""

    _inner: AsyncSnapshot

    def __init__(self, inner: AsyncSnapshot) -> None:
        self._inner = inner


class Transaction(_Reads, Changes):
    """Reads one snapshot and its own changes, which it keeps until the commit. See `AsyncTransaction`."""

    _inner: AsyncTransaction

    def __init__(self, inner: AsyncTransaction) -> None:
        self._inner = inner

    @property
    def commit_ts(self) -> int | None:
        """Set once this run has committed changes."""
        return self._inner.commit_ts

    def append(self, log: Log, value: Value, *, ttl: Ttl | None = None) -> LogEntry:
        """Add an entry to a log. The entries get the numbers 1, 2, 3 in commit order, without gaps or conflicts."""
        return self._inner.append(log, value, ttl=ttl)

    def wait(self) -> NoReturn:
        """Discard this run, and run the function again once something that it has read has changed or expired."""
        self._inner.wait()

    def snapshot(self) -> Snapshot:
        """Return the transaction's snapshot, without its changes. Its reads cause no conflict and end no wait."""
        return Snapshot(self._inner.snapshot())

    def delete_span(self, keys: Key | Span) -> int:
        """Delete up to 10,000 keys with a prefix, or in a span, and return their number. This reads them."""
        return finish(self._inner.delete_span(keys))

    def _change(self, change: pb.Change) -> None:
        self._inner._change(change)

    def _expect(self, condition: pb.Condition) -> None:
        self._inner._expect(condition)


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

    def commit(self) -> None:
        """Store `position` in the feed's cursor. Raise `Fenced` if another consumer has opened that since."""
        finish(self._inner.commit())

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

    @overload
    def run(
        self, function: Callable[[Transaction, *Arguments], T], *arguments: *Arguments, timeout: float | None = None
    ) -> T: ...

    @overload
    def run(
        self,
        function: Callable[Concatenate[Transaction, Parameters], T],
        *arguments: Parameters.args,
        **keywords: Parameters.kwargs,
    ) -> T: ...

    # mypy cannot match variadic arguments with an implementation that also takes keywords.
    def run(  # type: ignore[misc]
        self, function: Callable[..., T], *arguments: Any, timeout: float | None = None, **keywords: Any
    ) -> T:
        """Call `function(transaction, *arguments, **keywords)`, commit its changes, and return its result.

        After a conflict or a wait it is called again, so it must have no other effects. See `AsyncClient.run`.
        """

        async def call(transaction: AsyncTransaction) -> T:
            result = function(Transaction(transaction), *arguments, **keywords)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("the function is asynchronous: use AsyncClient")
            return result

        return finish(run(self._inner._caller, AsyncTransaction, call, Inputs(function, arguments, keywords), timeout))

    def get(self, key: Key, *, timeout: float | None = None) -> bytes | None:
        """Return the newest value of a key, or None if it is absent."""
        return finish(self._inner.get(key, timeout=timeout))

    def put(self, key: Key, value: Value, *, ttl: Ttl | None = None, timeout: float | None = None) -> None:
        """Set the value of a key, in a transaction of its own."""
        finish(self._inner.put(key, value, ttl=ttl, timeout=timeout))

    def delete(self, key: Key, *, timeout: float | None = None) -> None:
        """Remove a key, in a transaction of its own."""
        finish(self._inner.delete(key, timeout=timeout))

    def delete_span(self, keys: Key | Span, *, timeout: float | None = None) -> int:
        """Delete the keys with a prefix, or in a span, in atomic batches of 10,000. See `AsyncClient.delete_span`."""
        return finish(self._inner.delete_span(keys, timeout=timeout))

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> Snapshot:
        """Return the snapshot at the timestamp of a commit or a checkpoint, or else at the time of its first read."""
        return Snapshot(self._inner.snapshot(timestamp, timeout=timeout))

    def apply(self, one_shot: OneShot, *, timeout: float | None = None) -> Applied:
        """Run a one-shot transaction, or raise `ConditionFailed`. See `AsyncClient.apply`."""
        return finish(self._inner.apply(one_shot, timeout=timeout))

    def follow(
        self,
        *keys: Key | Span,
        after: Position | int | None = None,
        timeout: float | None = None,
        cursor: str | None = None,
        reset: bool = False,
        max_lag: float | None = None,
    ) -> Feed:
        """Open a change feed of some prefixes or spans, or of all keys. See `AsyncClient.follow`."""
        opening = self._inner.follow(*keys, after=after, timeout=timeout, cursor=cursor, reset=reset, max_lag=max_lag)
        return Feed(finish(opening))

    def delete_cursor(self, name: str, *, timeout: float | None = None) -> None:
        """Delete a cursor if it exists, so that it no longer holds back garbage collection."""
        finish(self._inner.delete_cursor(name, timeout=timeout))

    def close(self) -> None:
        """End all feeds and waits, and disconnect once other requests have returned. Later calls raise `Closed`."""
        finish(self._inner.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
