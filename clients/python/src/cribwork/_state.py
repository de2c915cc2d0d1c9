"""The stored state of a key, and the error of a condition on it."""

from dataclasses import dataclass

from . import coordinator_pb2 as pb
from ._changes import integer
from ._quoting import quoted
from ._timing import unix_time
from .errors import Error


@dataclass(frozen=True)
class KeyState:
    """`version` is the commit timestamp of the value. An absent key has the value None and the version 0.

    `deadline` is the Unix time at which the value expires, or None.
    """

    key: bytes
    value: bytes | None
    version: int
    deadline: float | None = None

    def __int__(self) -> int:
        return integer(self.key, self.value)


class ConditionFailed(Error):
    """A condition does not hold. `index` is its place among the conditions, and `found` the state of its key.

    `repeated` means that this is the outcome of an earlier call with the same receipt. `found` is then None.
    """

    index: int
    key: bytes
    found: KeyState | None
    repeated: bool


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
