"""The blocking forms of the classes. They hold no logic. Their docstrings are the source of the reference page."""

import inspect
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Concatenate, NoReturn, Self, overload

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
    def __init__(self, feed: Feed) -> None:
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
        """Return the timestamp at which all reads take place. If no read has chosen it yet, fetch one."""
        return finish(self._inner.timestamp())

    def now(self) -> float:
        """Return the time of the reads, in Unix seconds. Like a deadline, it is on the cluster's clock."""
        return finish(self._inner.now())

    def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        return finish(self._inner.get(key))

    def get_int(self, key: Key) -> int:
        """Return the integer of a key, or 0 if it is absent. Raise `NotInteger` if the key holds anything else."""
        return finish(self._inner.get_int(key))

    def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return the value of each key, in order, or None for an absent one. Small values take one round trip."""
        return finish(self._inner.get_many(keys))

    def get_state(self, key: Key) -> KeyState:
        """Return the stored value of a key with its version and deadline. This ignores a transaction's own changes."""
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
        """Iterate over the rows with a prefix, or in a `Span`, in key order. The client fetches them a page at a time.

        - `keys` selects all keys by default. The tuple `("orders",)` selects `("orders", 7)`, but not `("orders",)`
          itself.
        - `after` skips the rows up to and including that one, in the direction of the scan. Pass the `Row.key` or the
          `Item.id` of the last row that you have seen.
        - `limit` is the largest number of rows. Unlike a `break`, it also keeps the node from reading further.
        - `reverse` starts at the last key.
        - `keys_only` leaves the values empty.

        After an exception, the iterator continues with the row that it has not delivered.
        """
        return _Rows(self._inner._scan(keys, after, limit, reverse, keys_only))

    def first(self, keys: Key | Span = b"", *, after: Element = None, reverse: bool = False) -> Item | None:
        """Return the first row that `Snapshot.scan` finds with these arguments, or None if there is none."""
        return finish(self._inner.first(keys, after=after, reverse=reverse))

    def count(self, keys: Key | Span = b"", *, after: Element = None, limit: int | None = None) -> int:
        """Return the number of rows that `Snapshot.scan` finds with these arguments.

        The client fetches all their keys, so pass a `limit` if there may be many.
        """
        return finish(self._inner.count(keys, after=after, limit=limit))


class Snapshot(_Reads):
    """The data at one timestamp. `Client.snapshot` returns one.

    A snapshot takes no locks and needs no closing, and threads may share it. Once garbage collection has passed its
    timestamp, its reads raise `TooOld`.
    """

    _inner: AsyncSnapshot

    def __init__(self, inner: AsyncSnapshot) -> None:
        self._inner = inner


class Transaction(_Reads, Changes):
    """One run of a transaction's function. `Client.run` passes it to the function.

    Its reads see one snapshot, and the changes that the function has made so far. A scan sees the changes that were
    made before its first row. The commit checks that nothing that was read has changed. For a scan, it checks the part
    that the loop has seen, including the gaps between the rows.

    The client keeps changes and conditions in memory until the commit. Their methods return the transaction, so you can
    chain them. Only `append` returns something else.

    A condition, such as `expect_at_least`, tests the newest state at the commit, without the transaction's own changes.
    It is not a read, so it causes no conflict. If it does not hold, `Client.run` raises `ConditionFailed` and does not
    call the function again.
    """

    _inner: AsyncTransaction

    def __init__(self, inner: AsyncTransaction) -> None:
        self._inner = inner

    @property
    def commit_ts(self) -> int | None:
        """The commit timestamp, or None unless this run has committed changes.

        To read it, return the transaction from the function.
        """
        return self._inner.commit_ts

    def append(self, log: Log, value: Value, *, ttl: Ttl | None = None) -> LogEntry:
        """Add an entry to a `Log`. The entries get the numbers 1, 2, 3 in commit order, without gaps or conflicts.

        The transaction does not see its own entries. Read a log by its tuple, as in `tx.scan(("orders",))`. Such a scan
        omits the log's counter, but a scan of a shorter prefix includes it.
        """
        return self._inner.append(log, value, ttl=ttl)

    def wait(self) -> NoReturn:
        """Discard this run, and run the function again once something that it has read has changed or expired.

        The function may also run again without a change, so it must check what it waits for each time. If it has read
        nothing, `Client.run` raises `InvalidRequest`.

        This method does not return. It raises an exception, and a function that catches the exception still waits. A
        timeout, `KeyboardInterrupt` and `Client.close` also end a wait.
        """
        self._inner.wait()

    def snapshot(self) -> Snapshot:
        """Return the snapshot that the transaction reads, without the transaction's own changes.

        The commit does not check what you read through it, and a change of those keys does not end a wait.
        """
        return Snapshot(self._inner.snapshot())

    def delete_span(self, keys: Key | Span) -> int:
        """Delete the keys with a prefix, or in a `Span`, and return their number.

        This reads the span, so a new key in it is a conflict. If the span has more than 10,000 keys, or 4 MiB of keys,
        this deletes none and raises `InvalidRequest`. `Client.delete_span` has no such limit.
        """
        return finish(self._inner.delete_span(keys))

    def _change(self, change: pb.Change) -> None:
        self._inner._change(change)

    def _expect(self, condition: pb.Condition) -> None:
        self._inner._expect(condition)


class Feed:
    """The changes of some keys, for one consumer. `Client.follow` opens a feed, and a `with` block closes it.

    A loop over the feed gets each committed `Change` once, with a `Checkpoint` from time to time. The changes are
    ordered by commit timestamp, start timestamp and key. If its node fails or stays silent, the feed continues at
    another.
    """

    def __init__(self, inner: AsyncFeed) -> None:
        self._inner = inner

    @property
    def position(self) -> Position:
        """The position after the last event that was delivered."""
        return self._inner.position

    def next(self) -> Change | Checkpoint:
        """Wait for the next event.

        No exception loses an event, so you may call this again after `DeadlineExceeded`. After `TooOld` or
        `HistoryDestroyed`, the consumer must start again from a snapshot.
        """
        finish(self._inner._fill())
        return self._inner._take()

    def commit(self) -> None:
        """Store `Feed.position` in the feed's cursor. Raise `Fenced` if another consumer has opened the cursor since.

        Commit at checkpoints even while nothing changes, or the cursor falls behind.
        """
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
    """A client of one cluster. It connects at the first call, and a `with` block closes it.

    Share one client within a process. Threads, greenlets and forked processes may all use it.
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
        """The constructor takes these options:

        - `endpoints` has the HOST:PORT of some nodes, or of a TCP load balancer in front of them. Pass a list, or text
          with commas.
        - `keyspace` names the keyspace in which all calls work.
        - `tls` has the certificates. Without it, the client connects in plaintext.
        - `timeout` limits each call with its retries, in seconds. A call's own `timeout` replaces it.
        - `no_proxy` ignores the web proxy that the environment names.
        """
        self._inner = _Core(endpoints, keyspace=keyspace, tls=tls, timeout=timeout, no_proxy=no_proxy)

    @overload
    def run[*Arguments, T](
        self, function: Callable[[Transaction, *Arguments], T], *arguments: *Arguments, timeout: float | None = None
    ) -> T: ...

    @overload
    def run[**Parameters, T](
        self,
        function: Callable[Concatenate[Transaction, Parameters], T],
        *arguments: Parameters.args,
        **keywords: Parameters.kwargs,
    ) -> T: ...

    # mypy cannot match variadic arguments with an implementation that also takes keywords.
    def run[T](  # type: ignore[misc]
        self, function: Callable[..., T], *arguments: Any, timeout: float | None = None, **keywords: Any
    ) -> T:
        """Call `function(transaction, *arguments, **keywords)`, commit its changes, and return its result.

        If something that the function has read changes before the commit, `run` calls it again. So the function must
        have no other effects. That includes taking items from an iterator that it did not make itself, for which `run`
        raises `InvalidRequest` instead of calling it again. If the function raises an exception, `run` discards the
        changes and passes the exception on.

        If the response to the commit is lost, `run` sends the commit again, and the cluster applies it at most once. If
        no node reports the outcome in time, `run` raises `OutcomeUnknown`.

        `run` does not pass `timeout` to the function. That time limits all runs and waits together. Without it, the
        client's timeout limits the runs, and starts again after each `Transaction.wait`. The wait itself then lasts for
        as long as some node responds.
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
        """Delete the keys with a prefix, or in a `Span`, and return their number.

        Within the limits of `Transaction.delete_span`, this is one transaction. A larger span takes several, in key
        order, and each gets the whole timeout. If a later one fails, this raises `OutcomeUnknown`, and the earlier
        ones stay committed. Call it again to delete the rest.
        """
        return finish(self._inner.delete_span(keys, timeout=timeout))

    def snapshot(self, timestamp: int | None = None, *, timeout: float | None = None) -> Snapshot:
        """Return a snapshot of the data at the time of its first read, or at `timestamp`.

        Take that timestamp from a commit, a checkpoint or another snapshot. The timeout applies to each read, and to
        each page of a scan.
        """
        return Snapshot(self._inner.snapshot(timestamp, timeout=timeout))

    def apply(self, one_shot: OneShot, *, timeout: float | None = None) -> Applied:
        """Run a one-shot transaction. Raise `ConditionFailed` if one of its conditions does not hold.

        If the response is lost, the client repeats a call that has a receipt or no changes. For any other call, it
        raises `OutcomeUnknown` at once.
        """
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
        """Open a change feed of some prefixes or spans, or by default of all keys. To follow one key, pass `Span.only`.

        - `after` is the position or the timestamp after which the feed starts. By default it starts now, and the
          snapshot at `feed.position.timestamp` has all earlier changes.
        - `timeout` limits the wait for each event. It may be `math.inf`.
        - `cursor` names a position that the cluster stores, and that `Feed.commit` moves. If the cursor exists, the
          feed starts there, and needs the same keys as before.
        - `reset` creates the cursor again, even if it exists.
        - `max_lag` is in seconds. The cluster keeps the history after the cursor while the cursor is at most that far
          behind. The default is a day.

        After a restart, this consumer continues at its last commit:

            with db.follow(("user",), cursor="indexer") as feed:
                for event in feed:
                    if isinstance(event, cribwork.Change):
                        print(event.key, event.value)
                    else:
                        feed.commit()
        """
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
