"""Threads that record their failures, so that one failure does not end the run."""

import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread

from harness.wait import PATIENCE


def say(text: str) -> None:
    """Print a line with the time in UTC, as the nodes' logs have it."""
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}\n", end="", flush=True)


class Activity:
    """A part of the run, with its failures and its progress."""

    # How long it may take to end, in seconds.
    patience = PATIENCE

    def __init__(self, name: str) -> None:
        self.name = name
        self.failures: list[str] = []
        self.operations = 0
        self.longest_pause = 0.0
        self.stopping = Event()
        self.is_resting = False
        self._reached = 0.0
        self._thread = Thread(target=self._main, daemon=True)

    def run(self) -> None:
        """Work until `stopping` is set."""
        raise NotImplementedError

    def check(self) -> None:
        """Check the data after the run."""

    def start(self) -> None:
        self._reached = time.time()
        self._thread.start()

    def finish(self) -> None:
        self.stopping.set()
        self._thread.join(self.patience)
        with self.recording():
            assert not self._thread.is_alive(), "it does not end"

    def advance(self, operations: int, reached: float | None = None) -> None:
        """Count completed operations. A consumer passes the Unix time that it has reached, so its lag is a pause."""
        self.note_pause()
        if operations:
            self.operations += operations
            self._reached = max(self._reached, reached or time.time())

    def note_pause(self) -> None:
        if not (self.stopping.is_set() or self.is_resting):
            self.longest_pause = max(self.longest_pause, time.time() - self._reached)

    def rest(self, is_resting: bool) -> None:
        """Say whether the load has stopped on purpose. That time is no pause."""
        self.note_pause()
        if self.is_resting:
            self._reached = time.time()
        self.is_resting = is_resting

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record an exception of the block, and go on after it."""
        try:
            yield
        except Exception:
            self.failures.append(traceback.format_exc(limit=-2)[:4000])
            say(f"FAILURE in {self.name}: {self.failures[-1]}")
            # A lasting failure must not flood the output.
            self.stopping.wait(len(self.failures))

    def _main(self) -> None:
        with self.recording():
            self.run()
