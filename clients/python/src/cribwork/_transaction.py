"""A transaction: what it has read, its own changes, and its commit."""

import os

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, evaluate, quoted, replaces
from ._failure import unknown, violation
from ._reader import Reader
from ._scan import Entry, Row, Rows, Scan
from ._snapshot import Reads
from ._timing import Deadline
from .errors import Closed, Error, TooOld

ID_BYTES = 16


class Turn:
    """The priority of a transaction over its runs."""

    ticket: pb.Ticket | None = None
    """What the last conflict has returned."""

    def is_reserved(self) -> bool:
        """Return whether other writers wait for the next run."""
        return self.ticket is not None and self.ticket.is_reserved


class AsyncTransaction(Reads, Changes):
    """One run of a transaction's function. It reads one snapshot and its own changes, which it keeps until the commit.

    A scan sees the changes that were made before its first row. The commit depends on the part of the span that the
    loop has seen, including the gaps between its rows.
    """

    def __init__(self, caller: Caller, deadline: Deadline) -> None:
        self._caller = caller
        self._deadline = deadline
        self._reader = Reader(caller, lambda: deadline)
        self._read_keys: set[bytes] = set()
        # The start and the end of what each scan has seen.
        self._read_spans: dict[object, tuple[bytes, bytes]] = {}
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
        # The commit does not check a read that outlasts the function.
        self._check_open()
        return [evaluate(stored.get(key), own[key]) for key in keys]

    def _rows(self, scan: Scan) -> Rows:
        return _TransactionRows(self, scan)

    async def _commit(self, turn: Turn) -> Error | None:
        """Return why the transaction must run again, if it must."""
        changes = [change for of_key in self._changes.copy().values() for change in of_key]
        if not changes:
            return None
        request = pb.CommitRequest(
            keyspace=self._caller.keyspace,
            id=os.urandom(ID_BYTES),
            read_keys=self._read_keys.copy(),
            read_spans=[pb.Span(start=start, end=end) for start, end in self._read_spans.copy().values()],
            changes=changes,
            ticket=turn.ticket,
        )
        try:
            request.read_ts = await self._reader.timestamp()
            response = pb.CommitResponse.FromString(
                await self._caller.call("Commit", request, Effect.ONCE, self._deadline)
            )
        except TooOld as error:
            return error
        if response.HasField("conflict"):
            turn.ticket = response.conflict.ticket if response.conflict.HasField("ticket") else None
            return Error(f"key {quoted(response.conflict.key)} has changed", code="CW-CLIENT-CONFLICT")
        if not response.HasField("committed"):
            raise unknown(violation("has no outcome"))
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
        key, stored = entry
        if self._scan.reverse:
            self._record(key, self._scan.end)
        else:
            self._record(self._scan.start, key + b"\x00")
        return Row(key, b"" if self._scan.keys_only else evaluate(stored, self._own.get(key, ())) or b"")

    async def _fetch(self, scan: Scan) -> tuple[list[Entry], Scan | None]:
        # Each change may hide a stored row.
        stored, rest = await super()._fetch(scan._replace(limit=scan.limit and scan.limit + len(self._own)))
        changed = [key for key in self._own if scan.holds(key) and not (rest and rest.holds(key))]
        if not changed:
            return stored, rest
        values = dict.fromkeys(changed) | dict(stored)
        for key in changed:
            if self._own[key][-1].delete:
                del values[key]
        return [(key, values[key]) for key in sorted(values, reverse=scan.reverse)], rest
