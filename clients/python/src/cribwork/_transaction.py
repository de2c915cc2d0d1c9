"""A transaction: what it has read, its own changes, and its commit."""

import os
from typing import NoReturn

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, Log, Ttl, Value, append_to, evaluate, replaces
from ._failure import unknown, violation
from ._quoting import quoted
from ._reader import Reader
from ._scan import Entry, Row, Rows, Scan, row_of
from ._snapshot import AsyncSnapshot, Reads
from ._state import KeyState, condition_failed
from ._timing import Deadline
from ._wait import Waiting
from .errors import Closed, Error, InvalidRequest, TooOld
from .keys import Key, Span

ID_BYTES = 16
# The most changes in a commit.
DELETED_KEYS_MAX = 10_000
# Half of the limit of a request.
DELETED_BYTES_MAX = 4 << 20


class Turn:
    """The priority of a transaction over its runs."""

    ticket: pb.Ticket | None = None
    """What the last conflict has returned."""

    def is_reserved(self) -> bool:
        """Return whether other writers wait for the next run."""
        return self.ticket is not None and self.ticket.is_reserved


class LogEntry:
    """An entry that `Transaction.append` has added. Return it from the function to learn its number."""

    def __init__(self) -> None:
        self._number: int | None = None

    @property
    def number(self) -> int:
        """The entry's place in its log, from 1. Reading it raises `InvalidRequest` unless this run has committed."""
        if self._number is None:
            raise InvalidRequest(
                "an entry gets its number at the commit",
                hint="return the entry from the function, and read its number after `run`",
            )
        return self._number

    def __repr__(self) -> str:
        return f"<LogEntry {self._number or 'without a number'}>"


class AsyncTransaction(Reads, Changes):
    """The `Transaction` of an `AsyncClient`. Await its reads and `delete_span`, but not its other changes."""

    def __init__(self, caller: Caller, deadline: Deadline) -> None:
        self._caller = caller
        self._deadline = deadline
        self._reader = Reader(caller, lambda: deadline)
        self._read_keys: set[bytes] = set()
        # The start and the end of what each scan has seen.
        self._read_spans: dict[object, tuple[bytes, bytes]] = {}
        # Only the first change of a key may be a put or a deletion.
        self._changes: dict[bytes, list[pb.Change]] = {}
        self._conditions: list[pb.Change] = []
        self._appends: list[tuple[pb.Change, LogEntry]] = []
        # The function cannot undo its call of `wait` by catching the exception.
        self._is_waiting = False
        self._has_ended = False
        self.commit_ts: int | None = None
        """Set once this run has committed changes."""

    def append(self, log: Log, value: Value, *, ttl: Ttl | None = None) -> LogEntry:
        """Add an entry to a log. See `Transaction.append`."""
        self._check_open()
        entry = LogEntry()
        self._appends.append((append_to(log, value, ttl), entry))
        return entry

    def wait(self) -> NoReturn:
        """Discard this run, and run the function again once something that it has read has changed or expired."""
        self._check_open()
        self._is_waiting = True
        raise Waiting

    def snapshot(self) -> AsyncSnapshot:
        """Return the snapshot that the transaction reads. See `Transaction.snapshot`."""
        self._check_open()
        return AsyncSnapshot(self._reader)

    async def delete_span(self, keys: Key | Span) -> int:
        """Delete the keys with a prefix, or in a span, and return their number. See `Transaction.delete_span`."""
        found, has_more = await self._batch(keys, None)
        if has_more:
            raise InvalidRequest(
                f"a transaction can delete a span of at most {DELETED_KEYS_MAX} keys, which have at most 4 MiB",
                hint="the client's delete_span deletes a larger span in batches",
            )
        for key in found:
            self.delete(key)
        return len(found)

    async def _batch(self, keys: Key | Span, after: bytes | None) -> tuple[list[bytes], bool]:
        """Return as many keys as one transaction can delete, and whether there are more."""
        rows = self._scan(keys, after, DELETED_KEYS_MAX + 1, False, True)
        found: list[bytes] = []
        size = 0
        while await rows.fill():
            key = rows.take().key
            size += len(key)
            if len(found) == DELETED_KEYS_MAX or size > DELETED_BYTES_MAX:
                return found, True
            found.append(key)
        return found, False

    def _check_open(self) -> None:
        if self._has_ended:
            raise Closed("the transaction has ended", hint="read and write only within the function that `run` calls")

    def _change(self, change: pb.Change) -> None:
        self._check_open()
        if replaces([change]):
            self._changes[change.key] = [change]
        else:
            self._changes.setdefault(change.key, []).append(change)

    def _expect(self, condition: pb.Condition) -> None:
        self._check_open()
        change = pb.Change(key=condition.key, expect=condition)
        change.expect.ClearField("key")
        self._conditions.append(change)

    async def _state(self, key: bytes) -> KeyState:
        self._check_open()
        state = await super()._state(key)
        self._read_keys.add(key)
        self._check_open()
        return state

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        self._check_open()
        own = {key: tuple(self._changes.get(key, ())) for key in keys}
        wanted = [key for key, changes in own.items() if not replaces(changes)]
        stored = dict(zip(wanted, await self._reader.values(wanted), strict=True))
        self._read_keys.update(wanted)
        # The commit does not check a read that outlasts the function.
        self._check_open()
        return [evaluate(stored.get(key), own[key]) for key in keys]

    def _rows(self, scan: Scan) -> Rows:
        return _TransactionRows(self, scan)

    def _spans(self) -> list[pb.Span]:
        return [pb.Span(start=start, end=end) for start, end in self._read_spans.copy().values()]

    async def _wait_request(self, futile_runs: int) -> pb.WaitRequest:
        if not self._read_keys and not self._read_spans:
            raise InvalidRequest(
                "the function waits, but has read nothing that could change",
                hint="read the keys before you call wait; conditions and the reads of a snapshot do not count",
            )
        return pb.WaitRequest(
            keyspace=self._caller.keyspace,
            read_ts=await self._reader.timestamp(),
            read_keys=self._read_keys.copy(),
            read_spans=self._spans(),
            futile_runs=futile_runs,
        )

    async def _commit(self, turn: Turn) -> Error | None:
        """Return why the transaction must run again, if it must."""
        appends = self._appends.copy()
        # The conditions come first, so that the index of an unmet one is its place among them.
        changes = self._conditions + [change for of_key in self._changes.copy().values() for change in of_key]
        changes += [change for change, _ in appends]
        if not changes:
            return None
        request = pb.CommitRequest(
            keyspace=self._caller.keyspace,
            id=os.urandom(ID_BYTES),
            read_keys=self._read_keys.copy(),
            read_spans=self._spans(),
            changes=changes,
            ticket=turn.ticket,
        )
        try:
            request.read_ts = await self._reader.timestamp()
            payload, follows_loss = await self._caller.exchange("Commit", request, Effect.ONCE, self._deadline)
        except TooOld as error:
            return error
        response = pb.CommitResponse.FromString(payload)
        if response.HasField("unmet"):
            failed = condition_failed(response.unmet)
            raise unknown(failed) if follows_loss else failed
        if response.HasField("conflict"):
            turn.ticket = response.conflict.ticket if response.conflict.HasField("ticket") else None
            return Error(f"key {quoted(response.conflict.key)} has changed", code="CW-CLIENT-CONFLICT")
        if not response.HasField("committed"):
            raise unknown(violation("has no outcome"))
        if len(response.committed.numbers) != len(appends):
            raise unknown(violation("lacks the numbers of the appended entries"))
        for (_, entry), number in zip(appends, response.committed.numbers, strict=True):
            entry._number = number
        self.commit_ts = response.committed.commit_ts
        return None


class _TransactionRows(Rows):
    """Merges the stored rows with the transaction's changes, and records what the function has seen."""

    def __init__(self, transaction: AsyncTransaction, scan: Scan) -> None:
        super().__init__(transaction._reader, scan)
        self._transaction = transaction
        self._scan = scan
        # Stands for this scan among the transaction's reads, which must not keep its pages in memory.
        self._token = object()
        self._own: dict[bytes, tuple[pb.Change, ...]] = {}
        self._has_own = False

    async def fill(self) -> bool:
        self._transaction._check_open()
        if not self._has_own:
            changes = self._transaction._changes.copy()
            self._own = {key: tuple(of_key) for key, of_key in changes.items() if of_key and self._scan.holds(key)}
            self._has_own = True
        has_row = await super().fill()
        if not has_row and self._page.is_complete:
            self._record(self._scan.start, self._scan.end)
        return has_row

    def _record(self, start: bytes, end: bytes) -> None:
        self._transaction._read_spans[self._token] = (start, end)
        self._transaction._check_open()

    def _row(self, entry: Entry) -> Row:
        key, stored, deadline_ms = entry
        if self._scan.reverse:
            self._record(key, self._scan.end)
        else:
            self._record(self._scan.start, key + b"\x00")
        own = self._own.get(key, ())
        value = b"" if self._scan.keys_only else evaluate(stored, own) or b""
        return row_of(key, value, 0 if replaces(own) else deadline_ms)

    async def _fetch(self, scan: Scan) -> tuple[list[Entry], Scan | None]:
        # Each change may hide a stored row.
        stored, rest = await super()._fetch(scan._replace(limit=scan.limit and scan.limit + len(self._own)))
        changed = [key for key in self._own if scan.holds(key) and not (rest and rest.holds(key))]
        if not changed:
            return stored, rest
        entries: dict[bytes, Entry] = {key: (key, None, 0) for key in changed}
        entries |= {entry[0]: entry for entry in stored}
        for key in changed:
            if self._own[key][-1].delete:
                del entries[key]
        return [entries[key] for key in sorted(entries, reverse=scan.reverse)], rest
