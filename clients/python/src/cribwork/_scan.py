"""A scan, which fetches its rows a page at a time.

It is no generator. An exception or the end of an event loop would finish one, and its next row would look like the end.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple, Self, TypeAlias

from . import coordinator_pb2 as pb
from ._failure import violation
from ._page import Page
from ._quoting import quoted
from ._reader import Reader
from ._timing import unix_time
from .keys import Element, Key, Span, bounds, pack, to_bytes, unpack

# A page never has so many rows, so a larger limit need not be sent.
PAGE_ROWS_MAX = 1 << 30

Entry: TypeAlias = tuple[bytes, bytes | None, int]
"""A key with its stored value and deadline. The value is None if only the transaction's changes have the key."""


class _Pair(NamedTuple):
    key: bytes
    """The whole key. If it is a tuple, `unpack` returns its elements."""
    value: bytes
    """The value, which is empty in a scan with `keys_only`."""


class Row(_Pair):
    """A row of a scan. It unpacks as the pair `key, value`."""

    deadline: float | None = None
    """The Unix time at which the value expires, or None. It is also None for a `ttl` that is not yet committed."""


def row_of(key: bytes, value: bytes, deadline_ms: int) -> Row:
    row = Row(key, value)
    if deadline_ms:
        row.deadline = unix_time(deadline_ms)
    return row


class Item(NamedTuple):
    """The result of `Snapshot.first`. It unpacks as the pair `id, value`."""

    id: Any
    """What identifies the row. Pass it as `after` to continue with the next row.

    If the prefix is a tuple, the id is the rest of the key. With the prefix `("orders",)`, the key `("orders", 7)` has
    the id `7`, and `("orders", 7, "a")` has `(7, "a")`. A single element that is bytes, None or a tuple stays within a
    tuple, as in `(b"a",)`, because `after` takes bytes for a whole key. With any other prefix, or with a `Span`, the id
    is the whole key.
    """
    value: bytes
    """The value."""


def item_of(keys: Key | Span, row: Row) -> Item:
    if not isinstance(keys, tuple):
        return Item(row.key, row.value)
    try:
        rest = unpack(row.key)[len(keys) :]
    except ValueError:
        # The counter of a log is no tuple.
        return Item(row.key, row.value)
    is_bare = len(rest) == 1 and not isinstance(rest[0], bytes | tuple | None)
    return Item(rest[0] if is_bare else rest, row.value)


def bounds_after(keys: Key | Span, after: Element, reverse: bool) -> tuple[bytes, bytes]:
    """Return the part of a prefix or a span that a scan reaches after a key."""
    start, end = bounds(keys)
    key = b"" if after is None else _key_after(keys, after)
    if not key:
        return start, end
    return (start, min(end or key, key)) if reverse else (max(start, key + b"\x00"), end)


def _key_after(keys: Key | Span, after: Element) -> bytes:
    if not isinstance(keys, tuple):
        if not isinstance(after, bytes | str | tuple):
            raise TypeError(f'after={after!r} needs a tuple as the prefix, such as ("orders",)')
        return to_bytes(after)
    if not isinstance(after, bytes):
        return pack(keys + (after if isinstance(after, tuple) else (after,)))
    if after and not after.startswith(pack(keys)):
        raise ValueError(f"the key {quoted(after)} lacks the prefix of the scan; write an element as after=(element,)")
    return after


class Scan(NamedTuple):
    start: bytes
    end: bytes
    limit: int | None
    reverse: bool
    keys_only: bool

    def holds(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    @property
    def is_empty(self) -> bool:
        return self.limit == 0 or not self.holds(self.start)


class RowPage(Page[Entry]):
    """`rest` is what follows these rows, or None. `is_complete` says that they reach the end of the span."""

    def __init__(self, entries: Sequence[Entry], rest: Scan | None, *, is_complete: bool = False) -> None:
        super().__init__(entries)
        self.rest = rest
        self.is_complete = is_complete


class Rows:
    """The rows of a snapshot. After an exception, it continues with the row that it has not delivered."""

    def __init__(self, reader: Reader, scan: Scan) -> None:
        self._reader = reader
        self._page = RowPage((), None if scan.is_empty else scan)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Row:
        if not await self.fill():
            raise StopAsyncIteration
        return self.take()

    async def aclose(self) -> None:
        """End the scan, as for a generator."""
        self._page = RowPage((), None)

    async def fill(self) -> bool:
        """Wait until there is a row to take, and return False if there is none."""
        while not (page := self._page).has_more:
            if page.rest is None:
                return False
            following = await self._following(page.rest)
            # Another task may have been faster.
            if self._page is page:
                self._page = following
        return True

    def take(self) -> Row:
        return self._page.take(self._row)

    def _row(self, entry: Entry) -> Row:
        key, value, deadline_ms = entry
        return row_of(key, value or b"", deadline_ms)

    async def _following(self, scan: Scan) -> RowPage:
        entries, rest = await self._fetch(scan)
        if scan.limit is not None and len(entries) >= scan.limit:
            return RowPage(entries[: scan.limit], None)
        if rest is None:
            return RowPage(entries, None, is_complete=True)
        return RowPage(entries, rest._replace(limit=scan.limit and scan.limit - len(entries)))

    async def _fetch(self, scan: Scan) -> tuple[list[Entry], Scan | None]:
        """Return the first rows of a scan, and the scan of the span after them."""
        span = pb.Span(start=scan.start, end=scan.end)
        limit = min(scan.limit or 0, PAGE_ROWS_MAX)
        request = pb.ReadRequest(
            scans=[pb.Scan(span=span, limit=limit, reverse=scan.reverse, keys_only=scan.keys_only)]
        )
        pages = (await self._reader.read(request, self._reader.deadline())).pages
        if len(pages) != 1:
            raise violation("has the wrong number of pages")
        page = pages[0]
        rest = scan._replace(start=page.rest.start, end=page.rest.end) if page.HasField("rest") else None
        return [(row.key, row.value, row.deadline_ms) for row in page.rows], rest
