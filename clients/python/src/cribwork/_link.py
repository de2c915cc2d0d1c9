"""A connection, and what its calls and probes have shown of its node."""

import math
import time
from functools import partial
from typing import NamedTuple

from . import _threads
from ._connection import Connection, Request
from ._failure import Failure
from ._pending import Pending

# The time of a probe. It doubles after every second connection in a row that was not made in time.
PROBE_SECONDS = 3.0
PROBE_SECONDS_MAX = 12.0
# A write is sent only on a connection that has had a response within so many seconds.
UNCHECKED_SECONDS_MAX = 1.0
# A balancer may have forgotten a connection that has been idle for so long, so the client replaces it.
IDLE_SECONDS_MAX = 30.0
# A node that is only busy keeps a connection for so many seconds, because handshakes would add to its load.
BUSY_SECONDS_MIN = 1.0

# Both take an empty request. A node answers the first by itself, and the second with a timestamp from the cluster.
_HEALTH = "/grpc.health.v1.Health/Check"
_READ = "/cribwork.coordinator.Coordinator/Read"


class Probe(NamedTuple):
    """A call that tests the node. It has its own time limit, and no caller can cancel it."""

    outcome: Pending[Failure | None]
    ends_at: float


class Link:
    def __init__(self, connection: Connection, previous: Link | None) -> None:
        self.connection = connection
        self.failed_at: float = previous.failed_at if previous else -math.inf
        """When a connection to this endpoint last failed."""
        self.is_doubted = False
        """Set from the time that a caller stops waiting until the next response."""
        self._timeouts: int = previous._timeouts if previous else 0
        self._opened_at = time.monotonic()
        self._responded_at = -math.inf
        self._has_ended = False
        self._probe: Probe | None = None

    @property
    def has_responded(self) -> bool:
        return self._responded_at > -math.inf

    @property
    def needs_probe(self) -> bool:
        """Whether a write must wait for a probe. If the write itself found the node gone, it would count as lost."""
        return self.is_doubted or time.monotonic() - self._responded_at > UNCHECKED_SECONDS_MAX

    def review(self) -> bool:
        """End the link if it is no longer of use, and return whether it may get calls."""
        if self._has_ended:
            return False
        now = time.monotonic()
        probe = self._probe
        is_idle = now - max(self._opened_at, self._responded_at) > IDLE_SECONDS_MAX
        if self.connection.closed.is_done or is_idle:
            self.end()
        elif probe and not probe.outcome.is_done and now > probe.ends_at:
            self.time_out()
        return not self._has_ended

    def probe(self) -> Probe:
        """Return the probe that is running, or start one."""
        probe = self._probe
        if probe is None or probe.outcome.is_done:
            seconds = min(PROBE_SECONDS * 2 ** (self._timeouts // 2), PROBE_SECONDS_MAX)
            probe = Probe(Pending(), time.monotonic() + seconds)
            work = partial(self._run_probe, Request(_READ if self.is_doubted else _HEALTH, b"", seconds), probe.outcome)
            if _threads.are_available():
                _threads.start("probe", work)
            else:
                work()
            self._probe = probe
        return probe

    def respond(self) -> None:
        self._responded_at = time.monotonic()
        self._timeouts = 0
        self.is_doubted = False

    def doubt(self) -> None:
        """Note a call whose caller has stopped waiting. That says nothing about the node, so a probe decides."""
        if not self._has_ended:
            self.is_doubted = True
            self.probe()

    def note(self, failure: Failure) -> None:
        """Note a failure that is not due to the caller's deadline."""
        if failure.status == "DEADLINE_EXCEEDED" and not failure.code and not self.has_responded:
            # The connection is still being made, and its probe may have more time.
            self.doubt()
        elif failure.blames_node or (failure.is_retryable and time.monotonic() - self._opened_at > BUSY_SECONDS_MIN):
            self.fail(failure)
        else:
            self.respond()

    def time_out(self) -> None:
        if not self._has_ended and not self.has_responded:
            self._timeouts += 1
        self.fail(self.connection.silence())

    def fail(self, cause: Failure) -> None:
        """Of all the calls that fail on one connection, only the first has an effect."""
        if not self._has_ended:
            self.failed_at = time.monotonic()
            self.end(cause)

    def end(self, cause: Failure | None = None) -> None:
        self._has_ended = True
        self.connection.retire(cause)

    def _run_probe(self, request: Request, outcome: Pending[Failure | None]) -> None:
        result = self.connection.probe(request)
        # A refusal is a response too.
        if isinstance(result, Failure) and result.blames_node:
            result.was_sent = False
            if result.status == "DEADLINE_EXCEEDED":
                self.time_out()
            else:
                self.fail(result)
            outcome.complete(result)
        else:
            self.respond()
            outcome.complete(None)
