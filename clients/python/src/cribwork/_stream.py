"""A streaming call on its own connection, which a thread reads when the consumer asks for a message."""

import _thread
import queue
import weakref
from collections.abc import Sequence

from . import _threads
from ._connection import Connection
from ._failure import Failure, unsent
from ._pending import Pending
from .errors import Error


class Stream:
    """It ends when it is closed or dropped, or once one of `closers` has a result."""

    def __init__(self, connection: Connection, method: str, request: bytes, closers: Sequence[Pending[None]]) -> None:
        if not _threads.are_available():
            raise Error("a feed needs a thread, and Python starts none while the program exits")
        self.connection = connection
        self._reader = _Reader(connection, method, request, closers)
        self._last_asked: Pending[bytes] | None = None
        # The reader's thread has no reference to this object.
        weakref.finalize(self, _close_later, connection).atexit = False
        _threads.start("feed", self._reader.run)

    @property
    def ended(self) -> Pending[Failure]:
        return self._reader.ended

    def read_into(self, message: Pending[bytes]) -> None:
        """Have the next message read. Asking again with the same argument has no effect."""
        if message is not self._last_asked:
            self._reader.wanted.put(message)
            self._last_asked = message


class _Reader:
    def __init__(self, connection: Connection, method: str, request: bytes, closers: Sequence[Pending[None]]) -> None:
        self._connection = connection
        self._messages = connection.stream(method, request)
        self._closers = closers
        self.wanted: queue.SimpleQueue[Pending[bytes] | None] = queue.SimpleQueue()
        self.ended: Pending[Failure] = Pending()

    def run(self) -> None:
        connection = self._connection
        failure = unsent(f"the connection to {connection.address} is closed")
        try:
            connection.closed.subscribe(self._stop)
            for closer in self._closers:
                closer.subscribe(connection.close)
            failure = self._read() or failure
        finally:
            self._messages.close()
            connection.close()
            connection.closed.unsubscribe(self._stop)
            for closer in self._closers:
                closer.unsubscribe(connection.close)
            self.ended.complete(failure)

    def _stop(self) -> None:
        self.wanted.put(None)

    def _read(self) -> Failure | None:
        while message := self.wanted.get():
            if not message.is_done:
                if isinstance(result := next(self._messages), Failure):
                    return result
                message.complete(result)
        return None


def _close_later(connection: Connection) -> None:
    """The garbage collector calls this in any thread, also in one for which closing would wait."""
    if not connection.closed.is_done:
        _thread.start_new_thread(connection.close, ())
