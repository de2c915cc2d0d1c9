"""Waits until something that a transaction has read changes. docs/contributing/design/clients.md has the rules."""

import math
import time

from . import coordinator_pb2 as pb
from ._caller import SERVICE, Caller, Effect, payload_of
from ._connection import Request
from ._failure import Failure
from ._timing import Backoff, Deadline
from .errors import Error, TooOld

# The longest poll that a node allows.
POLL_SECONDS = 120.0
# A node has so much longer to respond.
LATE_SECONDS = 10.0
# A pause follows a poll that has ended sooner without a change, so that a stopping node causes no busy loop.
EARLY_SECONDS = 1.0

WAIT = SERVICE + "Wait"


class Waiting(BaseException):
    """Ends the function that has called `wait`. It is no `Exception`, so that ordinary handlers let it pass."""


def is_only_waiting(error: BaseException) -> bool:
    """A group of tasks wraps the exceptions of its tasks."""
    return error.split(Waiting)[1] is None if isinstance(error, BaseExceptionGroup) else isinstance(error, Waiting)


async def wait_for_change(caller: Caller, request: pb.WaitRequest, timeout: Deadline | None) -> None:
    """Return once the function should run again. Without a timeout, wait for as long as some node responds."""
    deadline = timeout or Deadline(math.inf)
    pauses = Backoff()
    while deadline.left():
        begun = time.monotonic()
        try:
            result = await _poll(caller, request, deadline)
            if isinstance(result, Failure):
                result = await _find_a_node(caller, request, result, timeout or Deadline(caller.timeout(None)))
        except TooOld:
            return
        if result is None:
            continue
        response = pb.WaitResponse.FromString(result)
        if response.changed:
            return
        request.read_ts = max(request.read_ts, response.read_ts)
        if time.monotonic() - begun < EARLY_SECONDS:
            await caller.pause(pauses.take(), deadline)
        else:
            pauses = Backoff()
    raise deadline.exceeded(Error("the function waits, and nothing that it has read has changed"))


async def _poll(caller: Caller, request: pb.WaitRequest, deadline: Deadline) -> bytes | Failure | None:
    """Make one long call. Return None if the deadline has come first."""
    seconds = min(POLL_SECONDS, deadline.left())
    request.timeout_ms = max(1, math.ceil(seconds * 1000))
    poll = Request(WAIT, payload_of(request), seconds + LATE_SECONDS)
    endpoints = caller.endpoints
    try:
        connection = endpoints.choose_for_wait()
    except Failure as failure:
        return failure
    with connection.start(poll) as outcome:
        while not (outcome.is_done or endpoints.closed.is_done) and deadline.left():
            await caller.runtime.wait([outcome, endpoints.closed], deadline.left())
        result = outcome.result if outcome.is_done else None
    endpoints.check_open()
    if isinstance(result, Failure) and result.blames_node:
        endpoints.give_up_for_waits(connection)
    return result


async def _find_a_node(caller: Caller, request: pb.WaitRequest, failure: Failure, deadline: Deadline) -> bytes:
    """Ask without waiting. A long poll cannot show that a node works, but this ordinary call does."""
    if not failure.is_retryable:
        raise failure.error()
    deadline.obstacle = failure.error()
    request.timeout_ms = 1
    return await caller.call("Wait", request, Effect.NONE, deadline)
