"""A transaction: what it has read, its own changes, and its commit."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeVar

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, evaluate, replaces
from ._failure import unknown, violation
from ._snapshot import Reader, Reads, Row, Scan
from ._timing import Backoff, Deadline
from .errors import Closed, Error, TooOld

T = TypeVar("T")

ID_BYTES = 16
CONFLICT_PAUSE_SECONDS = (0.002, 0.1)


class AsyncTransaction(Reads, Changes):
    """One run of a transaction's function. It reads one snapshot and its own changes, which it keeps until the commit.

    A scan sees the changes that were made before its first row. The commit depends on the part of the span that the
    loop has seen, including the gaps between its rows.
    """

    def __init__(self, caller: Caller, deadline: Deadline) -> None:
        self._caller, self._deadline = caller, deadline
        self._reader = Reader(caller, lambda: deadline)
        self._read_keys: set[bytes] = set()
        self._read_spans: list[pb.Span] = []
        # Only the first change of a key may be a put or a deletion.
        self._changes: dict[bytes, list[pb.Change]] = {}
        self._has_ended = False
        self.commit_ts: int | None = None
        """Set once this run has committed changes."""

    def _check_open(self) -> None:
        if self._has_ended:
            raise Closed("the transaction has ended", hint="read and write only within the function that `run` calls")

    def _change(self, change: pb.Change) -> None:
        self._check_open()
        if replaces([change]):
            self._changes[change.key] = [change]
        else:
            self._changes.setdefault(change.key, []).append(change)

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        self._check_open()
        own = {key: tuple(self._changes.get(key, ())) for key in keys}
        wanted = [key for key, changes in own.items() if not replaces(changes)]
        stored = dict(zip(wanted, await self._reader.values(wanted), strict=True))
        self._read_keys.update(wanted)
        return [evaluate(stored.get(key), own[key]) for key in keys]

    async def _rows(self, scan: Scan) -> AsyncIterator[Row]:
        self._check_open()
        if scan.is_empty:
            return
        own = {key: tuple(changes) for key, changes in self._changes.items() if scan.holds(key)}
        seen, count = pb.Span(start=scan.start, end=scan.end), 0
        # Each change may hide a stored row.
        stored = self._reader.rows(scan._replace(limit=scan.limit and scan.limit + len(own)))
        async for key, value in _with_keys(stored, list(own), scan.reverse):
            if (changes := own.get(key, ())) and changes[-1].delete:
                continue
            if count == 0:
                self._read_spans.append(seen)
            if scan.reverse:
                seen.start = key
            else:
                seen.end = key + b"\x00"
            yield Row(key, b"" if scan.keys_only else evaluate(value, changes) or b"")
            self._check_open()
            if (count := count + 1) == scan.limit:
                return
        if count == 0:
            self._read_spans.append(seen)
        seen.start, seen.end = scan.start, scan.end

    async def _commit(self) -> Error | None:
        """Return why the transaction must run again, if it must."""
        if not self._changes:
            return None
        request = pb.CommitRequest(
            keyspace=self._caller.keyspace,
            read_ts=await self._reader.timestamp(),
            id=os.urandom(ID_BYTES),
            read_keys=self._read_keys,
            read_spans=self._read_spans,
            changes=[change for changes in self._changes.values() for change in changes],
        )
        try:
            response = pb.CommitResponse.FromString(
                await self._caller.call("Commit", request, Effect.ONCE, self._deadline)
            )
        except TooOld as error:
            return error
        if response.HasField("conflict"):
            return Error(f"key {response.conflict.key!r} has changed", code="CW-CLIENT-CONFLICT")
        if not response.HasField("committed"):
            raise unknown(violation("has no outcome"))
        self.commit_ts = response.committed.commit_ts
        return None


async def _with_keys(
    rows: AsyncIterator[Row], keys: list[bytes], reverse: bool
) -> AsyncIterator[tuple[bytes, bytes | None]]:
    """Yield the rows, and in order between them each of the keys that has no row."""
    # The next key is the last.
    keys.sort(reverse=not reverse)
    async for row in rows:
        while keys and (keys[-1] >= row.key if reverse else keys[-1] <= row.key):
            if (key := keys.pop()) != row.key:
                yield key, None
        yield row
    for key in reversed(keys):
        yield key, None


async def run(caller: Caller, function: Callable[[AsyncTransaction], Awaitable[T]], deadline: Deadline) -> T:
    pauses = Backoff(*CONFLICT_PAUSE_SECONDS)
    while True:
        transaction = AsyncTransaction(caller, deadline)
        obstacle: Error | None
        try:
            try:
                result = await function(transaction)
            finally:
                transaction._has_ended = True
        except TooOld as error:
            # It may concern another snapshot that the function has read.
            if not transaction._reader.is_too_old:
                raise
            obstacle = error
        else:
            if (obstacle := await transaction._commit()) is None:
                return result
        await caller.runtime.sleep(min(pauses.take(), deadline.left()))
        if not deadline.left():
            raise deadline.exceeded(obstacle)
