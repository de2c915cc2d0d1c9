"""Waiting for a condition."""

import time
from collections.abc import Callable

# Seconds after which a step counts as hung. A debug binary on a busy machine stays far below it.
PATIENCE = 180.0


def wait_for(what: str, condition: Callable[[], object], interval: float = 0.05, timeout: float = PATIENCE) -> None:
    """Poll until `condition` returns a true value."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout:.0f} s for {what}")
        time.sleep(interval)
