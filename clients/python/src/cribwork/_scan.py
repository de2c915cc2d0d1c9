"""A scan, which fetches its rows a page at a time.

It is no generator. An exception or the end of an event loop would finish one, and its next row would look like the end.
"""

from collections.abc import Sequence
from typing import NamedTuple, Self, TypeAlias

from . import coordinator_pb2 as pb
from ._failure import violation
from ._page import Page
from ._reader import Reader

# A page never has so many rows, so a larger limit need not be sent.
PAGE_ROWS_MAX = 1 << 30

Entry: TypeAlias = tuple[bytes, bytes | None]
"""A key with its stored value. That is None if only the transaction's changes have the key."""


class Row(NamedTuple):
    key: bytes
    value: bytes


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
        key, value = entry
        return Row(key, value or b"")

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
        return [(row.key, row.value) for row in page.rows], rest
