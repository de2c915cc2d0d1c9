"""Reads at one timestamp."""

import threading
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable
from typing import NamedTuple

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import integer
from ._failure import violation
from ._timing import Deadline
from .errors import TooOld
from .keys import Key, Span, bounds, to_bytes

READ_KEYS_MAX = 10_000
# A page never has so many rows, so a larger limit need not be sent.
PAGE_ROWS_MAX = 1 << 30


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


class Reads(ABC):
    """The methods that snapshots and transactions share."""

    @abstractmethod
    async def _values(self, keys: list[bytes]) -> list[bytes | None]: ...

    @abstractmethod
    def _rows(self, scan: Scan) -> AsyncIterator[Row]: ...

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

        `limit` also keeps the node from reading further. `keys_only` leaves the values empty.
        """
        if limit is not None and limit < 0:
            raise ValueError(f"the limit is negative: {limit}")
        return self._rows(Scan(*bounds(keys), limit, reverse, keys_only))


class Reader:
    """Makes the calls of `Read` for one timestamp."""

    def __init__(self, caller: Caller, deadline: Callable[[], Deadline], timestamp: int = 0) -> None:
        self._caller, self._deadline, self._timestamp = caller, deadline, timestamp
        self._lock = threading.Lock()
        self.is_too_old = False

    async def timestamp(self) -> int:
        return self._timestamp or (await self.read(pb.ReadRequest())).read_ts

    async def values(self, keys: list[bytes]) -> list[bytes | None]:
        values: list[bytes | None] = []
        while wanted := keys[len(values) : len(values) + READ_KEYS_MAX]:
            states = (await self.read(pb.ReadRequest(keys=wanted))).keys
            if not 0 < len(states) <= len(wanted):
                raise violation("has the wrong number of keys")
            values += (state.value if state.HasField("value") else None for state in states)
        return values

    async def rows(self, scan: Scan) -> AsyncIterator[Row]:
        rest = None if scan.is_empty else pb.Span(start=scan.start, end=scan.end)
        left = scan.limit
        while rest is not None and (left is None or left > 0):
            limit = min(left or 0, PAGE_ROWS_MAX)
            request = pb.Scan(span=rest, limit=limit, reverse=scan.reverse, keys_only=scan.keys_only)
            pages = (await self.read(pb.ReadRequest(scans=[request]))).pages
            if len(pages) != 1:
                raise violation("has the wrong number of pages")
            for row in pages[0].rows:
                yield Row(row.key, row.value)
            rest = pages[0].rest if pages[0].HasField("rest") else None
            left = left and left - len(pages[0].rows)

    async def read(self, request: pb.ReadRequest) -> pb.ReadResponse:
        request.keyspace, deadline = self._caller.keyspace, self._deadline()
        while True:
            request.read_ts = self._timestamp
            try:
                response = pb.ReadResponse.FromString(await self._caller.call("Read", request, Effect.NONE, deadline))
            except TooOld:
                self.is_too_old = True
                raise
            with self._lock:
                self._timestamp = self._timestamp or response.read_ts
            # If a concurrent read has chosen another timestamp first, read again at that one.
            if request.read_ts or response.read_ts == self._timestamp:
                return response


class AsyncSnapshot(Reads):
    """Reads at one timestamp, and takes no locks. Once garbage collection has passed it, reads raise `TooOld`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def timestamp(self) -> int:
        """Return the timestamp of the snapshot. If no read has chosen it yet, fetch one."""
        return await self._reader.timestamp()

    async def _values(self, keys: list[bytes]) -> list[bytes | None]:
        return await self._reader.values(keys)

    def _rows(self, scan: Scan) -> AsyncIterator[Row]:
        return self._reader.rows(scan)
