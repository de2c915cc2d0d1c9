"""Conditions and changes that the cluster evaluates in one call."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, Value, integer, operand, value_bytes
from ._failure import unknown, violation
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
    """`repeated` means that an earlier call with the same receipt has made the changes. `keys` is then empty."""

    commit_ts: int
    repeated: bool
    keys: Mapping[bytes, KeyState]

    def __getitem__(self, key: Key) -> KeyState:
        return self.keys[to_bytes(key)]


class ConditionFailed(Error):
    """A condition does not hold. `index` is its place among the conditions, and `found` the state of its key.

    `found` is None if this is the outcome of an earlier call with the same receipt.
    """

    index: int
    key: bytes
    found: KeyState | None


def _state(state: pb.KeyState) -> KeyState:
    return KeyState(state.key, state.value if state.HasField("value") else None, state.version)


async def apply(caller: Caller, one_shot: OneShot, deadline: Deadline) -> Applied:
    request = pb.ApplyRequest(keyspace=caller.keyspace)
    request.MergeFrom(one_shot._request)
    effect = Effect.ONCE if request.receipt else Effect.EACH_TIME if request.changes else Effect.NONE
    response = pb.ApplyResponse.FromString(await caller.call("Apply", request, effect, deadline))
    if response.HasField("unmet"):
        unmet = response.unmet
        error = ConditionFailed(f"condition {unmet.condition} does not hold for key {unmet.found.key!r}")
        error.index, error.key = unmet.condition, unmet.found.key
        error.found = None if response.repeated else _state(unmet.found)
        raise error
    if not response.HasField("applied"):
        raise unknown(violation("has no outcome"))
    keys = {state.key: _state(state) for state in response.applied.keys}
    return Applied(response.applied.commit_ts, response.repeated, keys)
