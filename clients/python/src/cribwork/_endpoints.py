"""The choice of a node. A client stays with one connection until a call fails on it."""

import math
import random
import re
import threading
import time
from collections.abc import Iterator, Sequence
from itertools import cycle

from ._runtime import Connection, Runtime
from ._tls import Tls
from .errors import Closed

# A node that is only busy keeps a connection for so many seconds, because handshakes would add to its load.
BUSY_SECONDS_MIN = 1.0
_ADDRESS = re.compile(r"(?:\[[^\]\s]+\]|[^\s:/,\[\]]+):(\d{1,5})")


class Link:
    """A connection with its calls. Once it has been replaced, its last call closes it."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.calls = 0
        self.opened_at = time.monotonic()
        self.responded_at = -math.inf


class Endpoints:
    def __init__(self, runtime: Runtime, addresses: str | Sequence[str], tls: Tls | None) -> None:
        self._addresses = [it.strip() for it in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        if not self._addresses:
            raise ValueError("there are no endpoints")
        for address in self._addresses:
            if not (match := _ADDRESS.fullmatch(address)) or not 0 < int(match[1]) < 1 << 16:
                raise ValueError(f"the endpoint {address!r} is not HOST:PORT")
        self._runtime, self._tls = runtime, tls
        self._turns = self.turns()
        # It is never held across an await, so it suits threads and tasks alike.
        self._lock = threading.Lock()
        self._current: Link | None = None
        self._is_closed = False

    def turns(self) -> Iterator[str]:
        """Return the addresses in a random order, again and again."""
        return cycle(random.sample(self._addresses, len(self._addresses)))

    def connect(self, address: str) -> Connection:
        if self._is_closed:
            raise Closed("the client is closed")
        return Connection(self._runtime, address, self._tls)

    def acquire(self) -> Link:
        with self._lock:
            self._current = self._current or Link(self.connect(next(self._turns)))
            self._current.calls += 1
            return self._current

    async def release(self, link: Link, *, has_failed: bool, is_busy: bool) -> None:
        """End a call. Of all the calls that fail on one connection, only the first replaces it."""
        with self._lock:
            moves = has_failed or (is_busy and time.monotonic() - link.opened_at > BUSY_SECONDS_MIN)
            if moves and link is self._current:
                self._current = None
            link.calls -= 1
            is_unused = link.calls == 0 and link is not self._current
        if is_unused:
            await link.connection.close()

    async def close(self) -> None:
        with self._lock:
            link, self._current, self._is_closed = self._current, None, True
            unused = link if link and link.calls == 0 else None
        if unused:
            await unused.connection.close()
