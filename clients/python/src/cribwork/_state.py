"""The stored state of a key, and the error of a condition on it."""

from dataclasses import dataclass

from . import coordinator_pb2 as pb
from ._changes import integer
from ._quoting import quoted
from ._timing import unix_time
from .errors import Error


@dataclass(frozen=True)
class KeyState:
    """A key with its stored value. `int(state)` returns its integer, or 0 if the key is absent."""

    key: bytes
    """The key."""
    value: bytes | None
    """The value, or None if the key is absent."""
    version: int
    """The commit timestamp of the value, or 0 if the key is absent."""
    deadline: float | None = None
    """The Unix time at which the value expires, or None if it does not expire."""

    def __int__(self) -> int:
        return integer(self.key, self.value)


class ConditionFailed(Error):
    """A condition does not hold, so the transaction has changed nothing."""

    index: int
    """The place of the condition among the transaction's conditions, from 0."""
    key: bytes
    """The key that the condition tests."""
    found: KeyState | None
    """The state of that key, or None if `repeated` is true."""
    repeated: bool
    """Whether this is the outcome of an earlier call with the same receipt."""


def state_of(state: pb.KeyState) -> KeyState:
    value = state.value if state.HasField("value") else None
    return KeyState(state.key, value, state.version, unix_time(state.deadline_ms))


def condition_failed(unmet: pb.Unmet, *, repeated: bool = False) -> ConditionFailed:
    error = ConditionFailed(f"condition {unmet.condition} does not hold for key {quoted(unmet.found.key)}")
    error.index = unmet.condition
    error.key = unmet.found.key
    error.repeated = repeated
    error.found = None if repeated else state_of(unmet.found)
    return error
