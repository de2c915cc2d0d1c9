"""Deadlines, and the pauses between attempts."""

import random
import time

from .errors import DeadlineExceeded, Error

# A timestamp is a Unix time in milliseconds, followed by a counter of so many bits.
LOGICAL_BITS = 18


class Deadline:
    """The one clock of a call, or of a transaction with all its runs."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._end = time.monotonic() + seconds
        self.obstacle: Error | None = None
        """Why the transaction last had to run again."""

    def left(self) -> float:
        return max(0.0, self._end - time.monotonic())

    def exceeded(self, *failures: Error | None) -> DeadlineExceeded:
        """Return the error that names these failures, which are in the order of time."""
        known = [failure for failure in failures if failure]
        summaries = [failure.message + (f" [{failure.code}]" if failure.code else "") for failure in known]
        cause = "; last failure: " + "; then: ".join(summaries) if known else ""
        hint = next((failure.hint for failure in known if failure.hint), "")
        error = DeadlineExceeded(f"no success within {self._seconds:g} s{cause}", hint=hint)
        error.__cause__ = known[0] if known else None
        return error


class Backoff:
    """Random pauses, in seconds, that double."""

    def __init__(self, first: float = 0.01, longest: float = 1.0) -> None:
        self._next, self._longest = first, longest

    def take(self) -> float:
        pause = random.uniform(self._next / 2, self._next)
        self._next = min(2 * self._next, self._longest)
        return pause


def unix_time(deadline_ms: int) -> float | None:
    """Convert the deadline in a response, where 0 means none."""
    return deadline_ms / 1000 if deadline_ms else None


def checked_timeout(seconds: float) -> float:
    if not seconds > 0:
        raise ValueError(f"a timeout must be above 0 seconds, not {seconds}")
    return seconds
