"""Sends a request until it has a response, a final error, or no time left."""

import time
from enum import Enum, auto

from google.protobuf.message import Message

from ._endpoints import Endpoints, Link
from ._failure import Failure, unknown
from ._runtime import Runtime
from ._timing import Backoff, Deadline, checked_timeout
from .errors import Closed, Error, InvalidRequest

# The time of an attempt. It doubles after every second attempt that has used most of it.
ATTEMPT_SECONDS = 3.0
ATTEMPT_SECONDS_MAX = 60.0
# A large request starts with a second more for so many bytes, up to the time for which a node tries.
BYTES_PER_SECOND, NODE_SECONDS = 64 << 10, 10.0
# A write is sent only on a connection that has had a response within so many seconds.
IDLE_SECONDS_MAX = 1.0
# A node refuses a larger message without a code, which would look like a lost response.
REQUEST_BYTES_MAX = 16 << 20

_SERVICE = "/cribwork.coordinator.Coordinator/"
_HEALTH = "/grpc.health.v1.Health/Check"


class Effect(Enum):
    """What a lost request may have done."""

    NONE = auto()
    # The cluster recognises a repeat.
    ONCE = auto()
    EACH_TIME = auto()


class Caller:
    def __init__(self, runtime: Runtime, endpoints: Endpoints, keyspace: str, timeout: float) -> None:
        self.runtime, self.endpoints, self.keyspace = runtime, endpoints, keyspace
        self._timeout = checked_timeout(timeout)

    def timeout(self, seconds: float | None) -> float:
        return self._timeout if seconds is None else checked_timeout(seconds)

    async def call(self, method: str, request: Message, effect: Effect, deadline: Deadline) -> bytes:
        payload = request.SerializeToString()
        if len(payload) > REQUEST_BYTES_MAX:
            raise InvalidRequest(f"the request has {len(payload)} bytes; the limit of a transaction is 8 MiB")
        pauses, slow_attempts, was_lost = Backoff(), 0, False
        first = min(ATTEMPT_SECONDS + len(payload) // BYTES_PER_SECOND, NODE_SECONDS)
        last: Error | None = None
        while deadline.left():
            seconds, begun = min(first * 2 ** (slow_attempts // 2), ATTEMPT_SECONDS_MAX), time.monotonic()
            try:
                return await self._attempt(_SERVICE + method, payload, effect, seconds, deadline)
            except Closed as closed:
                last = closed
                break
            except Failure as failure:
                was_lost = was_lost or (effect is not Effect.NONE and failure.was_sent and failure.is_lost)
                is_final = not failure.is_retryable or (was_lost and effect is Effect.EACH_TIME)
                # An attempt that the deadline has cut short says less than the one before it.
                if is_final or deadline.left() or not last:
                    last = failure.error()
                if is_final:
                    break
            slow_attempts += seconds < ATTEMPT_SECONDS_MAX and time.monotonic() - begun > 0.8 * seconds
            await self.runtime.sleep(min(pauses.take(), deadline.left()))
        else:
            last = deadline.exceeded(last)
        raise unknown(last) if was_lost else last

    async def _attempt(self, method: str, payload: bytes, effect: Effect, seconds: float, deadline: Deadline) -> bytes:
        link, was_sent, has_failed = None, False, False
        # A cancelled call counts as busy, so that a caller who waits less than one attempt still leaves a frozen node.
        is_busy = True
        try:
            link = self.endpoints.acquire()
            if effect is not Effect.NONE and time.monotonic() - link.responded_at > IDLE_SECONDS_MAX:
                await _probe(link, min(seconds, deadline.left()))
            if effect is Effect.EACH_TIME:
                # Giving up early gains nothing if the request cannot be repeated.
                seconds = ATTEMPT_SECONDS_MAX
            was_sent = True
            response = await link.connection.call(method, payload, min(seconds, deadline.left()))
            link.responded_at, is_busy = time.monotonic(), False
            return response
        except Failure as failure:
            failure.was_sent, has_failed, is_busy = was_sent, failure.blames_node, failure.is_retryable
            raise
        finally:
            if link:
                await self.endpoints.release(link, has_failed=has_failed, is_busy=is_busy)


async def _probe(link: Link, seconds: float) -> None:
    """Fail if the node is gone. A write that found this out would count as lost."""
    try:
        await link.connection.call(_HEALTH, b"", seconds)
    except Failure as failure:
        if failure.blames_node:
            raise
