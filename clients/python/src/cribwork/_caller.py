"""Sends a request until it has a response, a final error, or no time left."""

import time
from enum import Enum, auto
from typing import NamedTuple

from google.protobuf.message import Message

from ._connection import Request
from ._endpoints import Endpoints
from ._failure import Failure, unknown
from ._link import Link
from ._runtime import Runtime
from ._timing import Backoff, Deadline, checked_timeout
from .errors import Closed, Error, InvalidRequest

# The time of an attempt. It doubles after every second attempt that has timed out.
ATTEMPT_SECONDS = 3.0
ATTEMPT_SECONDS_MAX = 60.0
# An attempt has timed out if it fails after this share of its time, because a node gives up a little early.
TIMED_OUT_SHARE = 0.8
# A large request starts with a second more for so many bytes, up to the time for which a node tries.
BYTES_PER_SECOND = 64 << 10
NODE_SECONDS = 10.0
# A node refuses a larger message without a code, which would look like a lost response.
REQUEST_BYTES_MAX = 16 << 20

SERVICE = "/cribwork.coordinator.Coordinator/"


class Effect(Enum):
    """What a lost request may have done."""

    NONE = auto()
    # The cluster recognises a repeat.
    ONCE = auto()
    EACH_TIME = auto()


class Response(NamedTuple):
    payload: bytes
    # An earlier attempt may have made the changes, or may still make them.
    follows_loss: bool


def payload_of(request: Message) -> bytes:
    payload = request.SerializeToString()
    if len(payload) > REQUEST_BYTES_MAX:
        raise InvalidRequest(f"the request has {len(payload)} bytes; the limit of a transaction is 8 MiB")
    return payload


class _Limit:
    """The time of one step of an attempt: its own, or less if the caller's deadline comes first."""

    def __init__(self, seconds: float, deadline: Deadline) -> None:
        self.seconds = min(seconds, deadline.left())
        self._is_callers = self.seconds < seconds
        self._begun = time.monotonic()

    @property
    def is_used_up(self) -> bool:
        return time.monotonic() - self._begun >= TIMED_OUT_SHARE * self.seconds

    def has_cut_short(self, failure: Failure) -> bool:
        """Return whether the caller's deadline may have caused a failure."""
        return self._is_callers and self.is_used_up and failure.blames_node


class _Attempt:
    """Sends a request once, and tells the link what that has shown."""

    def __init__(self, runtime: Runtime, seconds: float, deadline: Deadline) -> None:
        self._runtime = runtime
        self._deadline = deadline
        self._seconds = seconds
        self.limit = _Limit(seconds, deadline)

    async def run(self, link: Link, method: str, payload: bytes, effect: Effect) -> bytes | Failure:
        if effect is not Effect.NONE and link.needs_probe and (failure := await self._wait_for_probe(link)):
            return failure
        # Giving up early gains nothing if the request cannot be repeated.
        self.limit = _Limit(ATTEMPT_SECONDS_MAX if effect is Effect.EACH_TIME else self._seconds, self._deadline)
        if not self.limit.seconds:
            return link.connection.silence()
        request = Request(method, payload, self.limit.seconds, needs_connection=effect is not Effect.NONE)
        try:
            result = await self._runtime.call(link.connection, request)
        except GeneratorExit:
            # The garbage collector ends a call whose event loop is gone, perhaps while the program exits.
            raise
        except BaseException:
            link.doubt()
            raise
        if isinstance(result, bytes):
            link.respond()
        elif self.limit.has_cut_short(result):
            link.doubt()
        else:
            link.note(result)
        return result

    async def _wait_for_probe(self, link: Link) -> Failure | None:
        outcome = link.probe().outcome
        try:
            await self._runtime.wait([outcome], self.limit.seconds)
        finally:
            # The next call prefers another endpoint. The probe goes on, and decides about this one.
            if not outcome.is_done:
                link.is_doubted = True
        return outcome.result if outcome.is_done else link.connection.silence()


class Caller:
    def __init__(self, runtime: Runtime, endpoints: Endpoints, keyspace: str, timeout: float) -> None:
        self.runtime = runtime
        self.endpoints = endpoints
        self.keyspace = keyspace
        self._timeout = checked_timeout(timeout)

    def timeout(self, seconds: float | None) -> float:
        return self._timeout if seconds is None else checked_timeout(seconds)

    async def pause(self, seconds: float, deadline: Deadline) -> None:
        await self.runtime.wait([self.endpoints.closed], min(seconds, deadline.left()))

    async def call(self, method: str, request: Message, effect: Effect, deadline: Deadline) -> bytes:
        """`method` is the name of one of the coordinator's, or a whole path."""
        return (await self.exchange(method, request, effect, deadline)).payload

    async def exchange(self, method: str, request: Message, effect: Effect, deadline: Deadline) -> Response:
        path = method if method.startswith("/") else SERVICE + method
        payload = payload_of(request)
        seconds = min(ATTEMPT_SECONDS + len(payload) // BYTES_PER_SECOND, NODE_SECONDS)
        pauses = Backoff()
        timeouts = 0
        was_lost = False
        # An attempt that the deadline has cut short says less than the obstacle before it, so the error names both.
        obstacle = deadline.obstacle
        cut_short: Error | None = None
        while deadline.left():
            attempt = _Attempt(self.runtime, seconds, deadline)
            try:
                result = await attempt.run(self.endpoints.choose(), path, payload, effect)
            except Failure as failure:
                result = failure
            except Closed as closed:
                raise unknown(closed) if was_lost else closed from None
            if isinstance(result, bytes):
                return Response(result, was_lost)
            was_lost = was_lost or (effect is not Effect.NONE and result.is_lost)
            if attempt.limit.has_cut_short(result):
                cut_short = result.error()
            else:
                obstacle = result.error()
            if was_lost and effect is Effect.EACH_TIME:
                raise unknown(result.error())
            if not result.is_retryable:
                raise unknown(result.error()) if was_lost else result.error()
            if attempt.limit.is_used_up or result.status == "DEADLINE_EXCEEDED":
                timeouts += 1
                if timeouts % 2 == 0:
                    seconds = min(2 * seconds, ATTEMPT_SECONDS_MAX)
            await self.pause(pauses.take(), deadline)
        exceeded = deadline.exceeded(obstacle, cut_short)
        raise unknown(exceeded) if was_lost else exceeded
