"""Reads at one timestamp."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable

from ._changes import integer
from ._reader import Reader
from ._scan import Row, Rows, Scan
from .keys import Key, Span, bounds, to_bytes


class Reads(ABC):
    """The methods that snapshots and transactions share."""

    @abstractmethod
    async def _values(self, keys: list[bytes]) -> list[bytes | None]: ...

    @abstractmethod
    def _rows(self, scan: Scan) -> Rows: ...

    async def get(self, key: Key) -> bytes | None:
        """Return the value of a key, or None if it is absent."""
        return (await self._values([to_bytes(key)]))[0]

    async def get_int(self, key: Key) -> int:
        """Return the integer of a key, or 0 if it is absent."""
        return integer(to_bytes(key), await self.get(key))

    async def get_many(self, keys: Iterable[Key]) -> list[bytes | None]:
        """Return the values of keys, in one round trip if they are small."""
        if isinstance(keys, str | bytes):
            raise TypeError("expected a list of keys, not one key")
        return await self._values([to_bytes(key) for key in keys])

    def scan(
        self, keys: Key | Span = b"", *, limit: int | None = None, reverse: bool = False, keys_only: bool = False
    ) -> AsyncIterator[Row]:
        """Iterate over the rows with a prefix, or in a span, in key order. They are fetched a page at a time.

        `limit` also keeps the node from reading further. `keys_only` leaves the values empty. After an exception, the
        iterator continues with the row that it has not delivered.
        """
        return self._scan(keys, limit, reverse, keys_only)

    def _scan(self, keys: Key | Span, limit: int | None, reverse: bool, keys_only: bool) -> Rows:
        if limit is not None and limit < 0:
            raise ValueError(f"the limit is negative: {limit}")
        return self._rows(Scan(*bounds(keys), limit, reverse, keys_only))


class AsyncSnapshot(Reads):
    """Reads at one timestamp, and takes no locks. Once garbage collection has passed it, reads raise `TooOld`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def timestamp(self) -> int:
        """Return the timestamp of the snapshot. If no read has chosen it yet, fetch one."""
        return await self._reader.timestamp()

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        return await self._reader.values(keys)

    def _rows(self, scan: Scan) -> Rows:
        return Rows(self._reader, scan)
