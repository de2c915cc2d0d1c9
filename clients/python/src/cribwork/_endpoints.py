"""The choice of a node. A client stays with one connection while that one responds."""

import math
import os
import random
import re
import time
from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import NoReturn

from . import _fork, _gevent, _threads
from ._connection import Connection, Settings
from ._link import IDLE_SECONDS_MAX, Link
from ._pending import Pending
from .errors import Closed, Error

# gRPC queues the calls beyond a peer's limit. That is 1,024 for a node, but 100 for some proxies.
WAITS_PER_CONNECTION_MAX = 90

_ADDRESS = re.compile(r"(?:\[[^\]\s]+\]|[^\s:/,\[\]]+):(\d{1,5})")


class Endpoints:
    def __init__(self, addresses: str | Sequence[str], settings: Settings) -> None:
        self._addresses = [it.strip() for it in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        if not self._addresses:
            raise ValueError("there are no endpoints")
        for address in self._addresses:
            if not (match := _ADDRESS.fullmatch(address)) or not 0 < int(match[1]) < 1 << 16:
                raise ValueError(f"the endpoint {address!r} is not HOST:PORT")
        self._settings = settings
        self._process: int | None = None
        # The newest link to each address, also after it has ended.
        self._links: dict[str, Link] = {}
        self._for_waits: set[Connection] = set()
        self.closed: Pending[None] = Pending()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be pickled or copied: make one in each process")

    def turns(self) -> Iterator[str]:
        """Return the addresses in a random order, again and again."""
        return cycle(random.sample(self._addresses, len(self._addresses)))

    def check_open(self) -> None:
        if self.closed.is_done:
            raise Closed("the client is closed")
        if self._process != os.getpid():
            self._enter_process()
        if _gevent.needs_preparation():
            # Threads that began before the patch can neither wake a greenlet nor end properly.
            if _threads.is_running("feed"):
                raise Error("gevent has patched the process while a feed was open", hint="call patch_all first")
            _fork.close_connections()
            _gevent.prepare()

    def connect(self, address: str) -> Connection:
        self.check_open()
        return Connection(address, self._settings)

    def choose(self) -> Link:
        """Return the link for the next call, and open it if need be."""
        self.check_open()
        links = self._links.copy()
        usable = {address: link for address, link in links.items() if link.review()}

        def rank(address: str) -> tuple[bool, bool, float]:
            if link := usable.get(address):
                return link.is_doubted, not link.has_responded, link.failed_at
            return False, True, links[address].failed_at if address in links else -math.inf

        address = min(self._addresses, key=rank)
        return usable.get(address) or self._open(address, links.get(address))

    def choose_for_wait(self) -> Connection:
        """Return a connection that has only long polls, and room for another."""
        self.check_open()
        chosen = None
        for connection in self._for_waits.copy():
            is_idle = not connection.call_count and time.monotonic() - connection.used_at > IDLE_SECONDS_MAX
            if is_idle or not connection.takes_calls:
                connection.retire()
                self._for_waits.discard(connection)
            elif not chosen and connection.call_count < WAITS_PER_CONNECTION_MAX:
                chosen = connection
        if not chosen:
            chosen = Connection(self.choose().connection.address, self._settings, is_for_waits=True)
            self._for_waits.add(chosen)
            if self.closed.is_done:
                chosen.retire()
        return chosen

    def give_up_for_waits(self, connection: Connection) -> None:
        """Note that a poll has failed. A probe decides whether the other calls leave its endpoint too."""
        if connection.takes_calls:
            connection.retire()
            if link := self._links.get(connection.address):
                link.doubt()

    def close(self) -> None:
        self.closed.complete(None)
        for connection in self._for_waits.copy():
            connection.retire()
        for link in self._links.copy().values():
            link.end()

    def _open(self, address: str, previous: Link | None) -> Link:
        link = Link(self.connect(address), previous)
        # Another thread may have been faster. If both pass this test, the link that is dropped closes itself.
        if (current := self._links.get(address)) is not previous and current is not None:
            link.end()
            return current
        self._links[address] = link
        if self.closed.is_done:
            link.end()
        link.probe()
        return link

    def _enter_process(self) -> None:
        if any(link.connection.is_inherited for link in self._links.copy().values()):
            raise Error(
                "the client was connected when its process forked, and the server has not told Python of the fork",
                code="CW-CLIENT-FORKED",
                hint="make the first call in each worker, or have the workers load the program (uWSGI: --lazy-apps)",
            )
        # Otherwise all workers of a server would choose the same node.
        self._addresses = random.sample(self._addresses, len(self._addresses))
        self._process = os.getpid()
