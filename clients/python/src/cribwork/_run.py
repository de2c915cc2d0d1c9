"""Runs a transaction's function until its changes are committed, and refuses results that only look like success."""

import gc
import inspect
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from types import FunctionType, ModuleType
from typing import Any

from ._caller import Caller
from ._inputs import Inputs
from ._snapshot import Reads
from ._timing import Backoff, Deadline
from ._transaction import AsyncTransaction, Turn
from ._wait import Waiting, is_only_waiting, wait_for_change
from .errors import Error, InvalidRequest, TooOld

CONFLICT_PAUSE_SECONDS = (0.002, 0.1)
# A function that was woken and then loses a conflict is likely one of many workers that want the same job. It first
# stands back for these times, without a ticket. With tickets, all of them would take turns, and run for every job.
STAND_BACK_SECONDS = (0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 1.0)
# How many objects are searched for the transaction, if the function returns an iterator.
RESULT_OBJECTS_MAX = 200

_READ_METHODS = frozenset(name for name in vars(Reads) if not name.startswith("_")) | {"delete_span", "snapshot"}


class WatchedTransaction(AsyncTransaction):
    """Notices whether the function tries to read, which it cannot do unless it is asynchronous."""

    _tries_to_read = False

    def __getattribute__(self, name: str) -> Any:
        if name in _READ_METHODS:
            self._tries_to_read = True
        return object.__getattribute__(self, name)

    async def _outcome(self, call: Callable[[], Any]) -> Any:
        """Return the result of a function that may be asynchronous."""
        try:
            result = call()
        except Waiting:
            if not self._tries_to_read:
                raise
            result = None
        if inspect.isawaitable(result):
            return await result
        if self._tries_to_read:
            raise TypeError("the function reads, so it must be declared with `async def` and await each read")
        return result


async def run[Run: AsyncTransaction, T](
    caller: Caller, kind: type[Run], function: Callable[[Run], Awaitable[T]], inputs: Inputs, timeout: float | None
) -> T:
    """A timeout covers everything. Without one, the client's timeout covers the runs between two waits."""
    deadline = Deadline(caller.timeout(timeout))
    pauses, turn = Backoff(*CONFLICT_PAUSE_SECONDS), Turn()
    wakeups = 0
    stand_backs = iter(STAND_BACK_SECONDS)
    while True:
        transaction = kind(caller, deadline)
        obstacle: Error | None = None
        try:
            try:
                result = await function(transaction)
            finally:
                transaction._has_ended = True
        except TooOld as error:
            # It may concern another snapshot that the function has read.
            if not transaction._reader.is_too_old:
                raise
            obstacle = error
        except (Waiting, BaseExceptionGroup) as error:
            if not (transaction._is_waiting and is_only_waiting(error)):
                raise
        else:
            if not transaction._is_waiting:
                _check_finished(result, transaction)
                if (obstacle := await transaction._commit(turn)) is None:
                    return result
        if name := inputs.advanced():
            reason = obstacle.message if obstacle else "it waits"
            raise InvalidRequest(
                f"the function must run again ({reason}), but it has taken items from the iterator {name}",
                hint="collect the items in a list before you call run",
            ) from obstacle
        deadline.obstacle = obstacle
        if obstacle is None:
            request = await transaction._wait_request(wakeups)
            await wait_for_change(caller, request, None if timeout is None else deadline)
            wakeups += 1
            # Time spent waiting earns no priority.
            pauses, turn = Backoff(*CONFLICT_PAUSE_SECONDS), Turn()
            if timeout is None:
                deadline = Deadline(caller.timeout(None))
        elif wakeups and (seconds := next(stand_backs, 0)):
            turn = Turn()
            await caller.pause(random.uniform(seconds / 2, seconds), deadline)
        elif isinstance(obstacle, TooOld) or not turn.is_reserved():
            await caller.pause(pauses.take(), deadline)
        if not deadline.left():
            raise deadline.exceeded(obstacle)


def _check_finished(result: object, transaction: AsyncTransaction) -> None:
    """Refuse a result that has work on the transaction left to do. The commit would lack that work."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the function has returned a coroutine: await it, in a function of AsyncClient")
    if issubclass(type(result), Iterator | AsyncIterator) and _refers_to(result, transaction):
        raise TypeError(
            "the function has returned a generator or an iterator that still uses the transaction: return a list"
        )


def _refers_to(start: object, target: object) -> bool:
    found = [start]
    for value in found:
        if value is target:
            return True
        # Modules, classes and the globals of functions lead to the whole program.
        if type(value) is FunctionType:
            inner = [*(value.__closure__ or ()), *(value.__defaults__ or ())]
        else:
            inner = [] if issubclass(type(value), ModuleType | type) else gc.get_referents(value)
        # Rows that were read are not tracked, and would use up the limit.
        found += [it for it in inner[:RESULT_OBJECTS_MAX] if gc.is_tracked(it)][: RESULT_OBJECTS_MAX - len(found)]
    return False
