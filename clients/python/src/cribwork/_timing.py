"""Deadlines, and the pauses between attempts."""

import random
import time

from .errors import DeadlineExceeded, Error


class Deadline:
    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._end = time.monotonic() + seconds

    def left(self) -> float:
        return max(0.0, self._end - time.monotonic())

    def exceeded(self, last: Error | None) -> DeadlineExceeded:
        cause = f"; last failure: {last.message}" + (f" [{last.code}]" if last.code else "") if last else ""
        error = DeadlineExceeded(f"no success within {self._seconds:g} s{cause}", hint=last.hint if last else "")
        error.__cause__ = last
        return error


class Backoff:
    """Random pauses, in seconds, that double."""

    def __init__(self, first: float = 0.01, longest: float = 1.0) -> None:
        self._next, self._longest = first, longest

    def take(self) -> float:
        pause = random.uniform(self._next / 2, self._next)
        self._next = min(2 * self._next, self._longest)
        return pause


def checked_timeout(seconds: float) -> float:
    if not seconds > 0:
        raise ValueError(f"a timeout must be above 0 seconds, not {seconds}")
    return seconds
