"""Reads at one timestamp."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable

from ._changes import integer
from ._reader import Reader
from ._scan import Item, Row, Rows, Scan, bounds_after, item_of
from ._state import KeyState, state_of
from ._timing import LOGICAL_BITS
from .keys import Element, Key, Span, to_bytes


class Reads(ABC):
    """The methods that snapshots and transactions share."""

    _reader: Reader

    @abstractmethod
    async def _values(self, keys: list[bytes]) -> list[bytes | None]: ...

    @abstractmethod
    def _rows(self, scan: Scan) -> Rows: ...

    async def _state(self, key: bytes) -> KeyState:
        return state_of((await self._reader.states([key]))[0])

    async def timestamp(self) -> int:
        """Return the timestamp at which all reads take place. If no read has chosen it yet, fetch one."""
        return await self._reader.timestamp()

    async def now(self) -> float:
        """Return the time of the reads, in Unix seconds on the cluster's clock."""
        return (await self.timestamp() >> LOGICAL_BITS) / 1000

    async def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        return (await self._values([to_bytes(key)]))[0]

    async def get_int(self, key: Key) -> int:
        """Return the integer of a key, or 0 if it is absent."""
        return integer(to_bytes(key), await self.get(key))

    async def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return the value of each key, in the same order, with None for an absent key."""
        if isinstance(keys, str | bytes):
            raise TypeError("expected a list of keys, not one key")
        return await self._values([to_bytes(key) for key in keys])

    async def get_state(self, key: Key) -> KeyState:
        """Return the stored value of a key with its version and deadline. It ignores a transaction's own changes."""
        return await self._state(to_bytes(key))

    def scan(
        self,
        keys: Key | Span = b"",
        *,
        after: Element = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> AsyncIterator[Row]:
        """Iterate over the rows with a prefix, or in a span, in key order. See `Snapshot.scan`."""
        return self._scan(keys, after, limit, reverse, keys_only)

    async def first(self, keys: Key | Span = b"", *, after: Element = None, reverse: bool = False) -> Item | None:
        """Return the first row that `scan` finds with these arguments, or None if there is none."""
        rows = self._scan(keys, after, 1, reverse, False)
        return item_of(keys, rows.take()) if await rows.fill() else None

    async def count(self, keys: Key | Span = b"", *, after: Element = None, limit: int | None = None) -> int:
        """Return the number of rows that `scan` finds with these arguments. See `Snapshot.count`."""
        rows, count = self._scan(keys, after, limit, False, True), 0
        while await rows.fill():
            rows.take()
            count += 1
        return count

    def _scan(self, keys: Key | Span, after: Element, limit: int | None, reverse: bool, keys_only: bool) -> Rows:
        if limit is not None and limit < 0:
            raise ValueError(f"the limit is negative: {limit}")
        return self._rows(Scan(*bounds_after(keys, after, reverse), limit, reverse, keys_only))


class AsyncSnapshot(Reads):
    """The `Snapshot` of an `AsyncClient`. Await its reads, and loop over a scan with `async for`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        return await self._reader.values(keys)

    def _rows(self, scan: Scan) -> Rows:
        return Rows(self._reader, scan)
