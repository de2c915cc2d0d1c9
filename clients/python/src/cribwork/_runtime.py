"""All that differs between the blocking and the asynchronous client: how each waits.

The rest of the package consists of coroutines that await only a `Runtime`. Those of `Blocking` never suspend, so
`finish` can run them without an event loop. Nothing stays bound to an event loop after a wait.
"""

import asyncio
import queue
import sys
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any, Protocol

from . import _gevent, _threads
from ._connection import Connection, Request
from ._failure import Failure
from ._pending import Pending

# Timers refuse very long times. Callers that may wait for longer do so in a loop.
WAIT_SECONDS_MAX = 3600.0


class _Waiter(Protocol):
    def wake(self) -> None:
        """End the wait, also if it has not begun. Any thread may call this."""

    async def wait(self, seconds: float) -> None: ...


class _ThreadWaiter:
    def __init__(self) -> None:
        # Unlike an `Event`, this queue stays usable if a signal handler interrupts it.
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()

    def wake(self) -> None:
        self._wakeups.put(None)

    async def wait(self, seconds: float) -> None:
        with suppress(queue.Empty):
            self._wakeups.get(timeout=seconds)


class _AsyncioWaiter:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._woken = asyncio.Event()

    def wake(self) -> None:
        # The loop may have been closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._woken.set)

    async def wait(self, seconds: float) -> None:
        timer = self._loop.call_later(seconds, self._woken.set)
        try:
            await self._woken.wait()
        finally:
            timer.cancel()


class _TrioWaiter:
    def __init__(self, trio: Any) -> None:
        self._trio = trio
        self._token = trio.lowlevel.current_trio_token()
        self._woken = trio.Event()

    def wake(self) -> None:
        # Trio's run may have ended.
        with suppress(RuntimeError):
            self._token.run_sync_soon(self._woken.set)

    async def wait(self, seconds: float) -> None:
        with self._trio.move_on_after(seconds):
            await self._woken.wait()


class Runtime(ABC):
    @abstractmethod
    def _waiter(self) -> _Waiter: ...

    async def wait(self, pendings: Sequence[Pending[Any]], seconds: float) -> None:
        """Wait until one of these has a result, for at most so long."""
        waiter = self._waiter()
        try:
            for pending in pendings:
                pending.subscribe(waiter.wake)
            await waiter.wait(min(max(0.0, seconds), WAIT_SECONDS_MAX))
        finally:
            for pending in pendings:
                pending.unsubscribe(waiter.wake)

    async def call(self, connection: Connection, request: Request) -> bytes | Failure:
        """Make a unary call, which ends if the caller is cancelled."""
        if not _threads.are_available():
            return connection.call(request)
        with connection.start(request) as outcome:
            while not outcome.is_done:
                await self.wait([outcome], request.seconds)
            return outcome.result


class Asynchronous(Runtime):
    def _waiter(self) -> _Waiter:
        try:
            return _AsyncioWaiter(asyncio.get_running_loop())
        except RuntimeError:
            if "trio" not in sys.modules:
                raise
        return _TrioWaiter(sys.modules["trio"])


class Blocking(Runtime):
    def _waiter(self) -> _Waiter:
        return _ThreadWaiter()

    async def call(self, connection: Connection, request: Request) -> bytes | Failure:
        # If a greenlet is killed in a blocking call, gRPC frees a queue on which another thread still waits.
        if _gevent.is_active():
            return await super().call(connection, request)
        return connection.call(request)


def finish[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that uses the runtime `Blocking`."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        work.close()
    raise RuntimeError("a blocking call has tried to suspend")
