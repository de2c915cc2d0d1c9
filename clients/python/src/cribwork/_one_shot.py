"""Conditions and changes that the cluster evaluates in one call."""

from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Self

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, Value, integer, operand, quoted, value_bytes
from ._failure import unknown, violation
from ._reader import Reader
from ._timing import Deadline
from .errors import Error
from .keys import Key, to_bytes


class OneShot(Changes):
    """A one-shot transaction. Its conditions test the state before its changes.

    `receipt` is a new key in which the transaction records its outcome. With one, the client repeats a call whose
    response is lost. Never use one receipt for two different transactions, and delete old receipts yourself.
    """

    def __init__(self, *, receipt: Key | None = None) -> None:
        self._request = pb.ApplyRequest(receipt=b"" if receipt is None else to_bytes(receipt))

    def __copy__(self) -> Self:
        # Otherwise a change of the copy would also be one of the original.
        return deepcopy(self)

    def _change(self, change: pb.Change) -> None:
        self._request.changes.append(change)

    def expect(self, key: Key, value: Value | None) -> Self:
        """Require that a key has this value, or is absent if that is None."""
        if value is None:
            self._request.conditions.add(key=to_bytes(key), absent=True)
        else:
            self._request.conditions.add(key=to_bytes(key), equals=value_bytes(value))
        return self

    def expect_version(self, key: Key, version: int) -> Self:
        """Require the version that a `KeyState` has reported."""
        self._request.conditions.add(key=to_bytes(key), version=version)
        return self

    def expect_at_least(self, key: Key, bound: int) -> Self:
        """Require an integer of at least `bound`. An absent key counts as 0."""
        self._request.conditions.add(key=to_bytes(key), at_least=operand(bound))
        return self

    def expect_at_most(self, key: Key, bound: int) -> Self:
        """Require an integer of at most `bound`. An absent key counts as 0."""
        self._request.conditions.add(key=to_bytes(key), at_most=operand(bound))
        return self

    def get(self, key: Key) -> Self:
        """Return the state of a key after the transaction, as `add`, `min` and `max` do."""
        self._request.gets.append(to_bytes(key))
        return self


@dataclass(frozen=True)
class KeyState:
    """`version` is the commit timestamp of the value. An absent key has the value None and the version 0."""

    key: bytes
    value: bytes | None
    version: int

    def __int__(self) -> int:
        return integer(self.key, self.value)


@dataclass(frozen=True)
class Applied:
    """`keys` has the state after the transaction of each key of a `get`, `add`, `min` or `max`.

    `repeated` means that an earlier call with the same receipt has made the changes. The client then reads `keys` at
    `commit_ts`. If it cannot, they are empty, and indexing raises an `Error` with the code CW-CLIENT-RESULT-LOST.
    """

    commit_ts: int
    repeated: bool
    keys: Mapping[bytes, KeyState]

    def __getitem__(self, key: Key) -> KeyState:
        if self.repeated and not self.keys:
            raise _ResultLost(
                f"an earlier call has made the changes, at {self.commit_ts}, and their results could not be read",
                hint="do not make the changes again; read the keys for their current values",
            )
        return self.keys[to_bytes(key)]


class _ResultLost(Error, KeyError):
    code = "CW-CLIENT-RESULT-LOST"


class ConditionFailed(Error):
    """A condition does not hold. `index` is its place among the conditions, and `found` the state of its key.

    `repeated` means that this is the outcome of an earlier call with the same receipt. `found` is then None.
    """

    index: int
    key: bytes
    found: KeyState | None
    repeated: bool


def _state(state: pb.KeyState) -> KeyState:
    return KeyState(state.key, state.value if state.HasField("value") else None, state.version)


def request_of(one_shot: OneShot, keyspace: str) -> pb.ApplyRequest:
    request = pb.ApplyRequest(keyspace=keyspace)
    request.MergeFrom(one_shot._request)
    return request


async def apply(caller: Caller, request: pb.ApplyRequest, deadline: Deadline) -> Applied:
    effect = Effect.ONCE if request.receipt else Effect.EACH_TIME if request.changes else Effect.NONE
    response = pb.ApplyResponse.FromString(await caller.call("Apply", request, effect, deadline))
    if response.HasField("unmet"):
        unmet = response.unmet
        error = ConditionFailed(f"condition {unmet.condition} does not hold for key {quoted(unmet.found.key)}")
        error.index = unmet.condition
        error.key = unmet.found.key
        error.repeated = response.repeated
        error.found = None if response.repeated else _state(unmet.found)
        raise error
    if not response.HasField("applied"):
        raise unknown(violation("has no outcome"))
    commit_ts = response.applied.commit_ts
    states = list(response.applied.keys)
    if response.repeated:
        states = await _read_results(Reader(caller, lambda: deadline, commit_ts), request)
    return Applied(commit_ts, response.repeated, {state.key: _state(state) for state in states})


async def _read_results(reader: Reader, request: pb.ApplyRequest) -> list[pb.KeyState]:
    """Return the states that the first call has reported, which a receipt does not keep."""
    computed = (change.key for change in request.changes if change.WhichOneof("action") in ("add", "min", "max"))
    try:
        return await reader.states(sorted({*request.gets, *computed}))
    except Error:
        # Raising it would say that nothing has changed.
        return []
