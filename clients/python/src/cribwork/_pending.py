"""A result that one thread supplies and others wait for.

This package holds no lock. A signal handler may raise an exception or close a client between any two lines, and a
forked process inherits the locks of threads that it does not have. Shared state therefore changes by single
operations on lists, sets and dictionaries, which are atomic.
"""

from collections.abc import Callable


class Pending[T]:
    def __init__(self) -> None:
        self._results: list[T] = []
        self._callbacks: set[Callable[[], object]] = set()

    @property
    def is_done(self) -> bool:
        return bool(self._results)

    @property
    def result(self) -> T:
        return self._results[0]

    def complete(self, result: T) -> None:
        """Set the result, unless there is one, and run the callbacks."""
        if not self._results:
            self._results.append(result)
        for callback in self._callbacks.copy():
            callback()

    def subscribe(self, callback: Callable[[], object]) -> None:
        """Run a callback once there is a result. It may run in any thread, and more than once."""
        self._callbacks.add(callback)
        if self._results:
            callback()

    def unsubscribe(self, callback: Callable[[], object]) -> None:
        self._callbacks.discard(callback)
