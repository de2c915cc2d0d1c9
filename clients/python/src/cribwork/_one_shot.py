"""Conditions and changes that the cluster evaluates in one call."""

from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Self

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._changes import Changes, Log, Ttl, Value, action_of, append_to, ttl_ms
from ._failure import unknown, violation
from ._reader import Reader
from ._state import KeyState, condition_failed, state_of
from ._timing import Deadline
from .errors import Error, InvalidRequest
from .keys import Key, to_bytes


class OneShot(Changes):
    """The conditions and changes of a one-shot transaction, which `Client.apply` runs.

    Each method returns this object, so you can chain the calls. All conditions test the state before the changes.
    """

    def __init__(self, *, receipt: Key | None = None, receipt_ttl: Ttl | None = None) -> None:
        """The constructor takes these options:

        - `receipt` is a new key in which the transaction records its outcome. A later call with the same receipt
          changes nothing, and reports that outcome. **Never use one receipt for two different transactions.**
        - `receipt_ttl` lets the receipt expire. It must outlast every repeat of the call. Without it, the receipt stays
          until you delete it.
        """
        self._request = pb.ApplyRequest(receipt=b"" if receipt is None else to_bytes(receipt))
        if receipt_ttl is not None:
            if receipt is None:
                raise InvalidRequest("receipt_ttl needs a receipt")
            self._request.receipt_ttl_ms = ttl_ms(receipt_ttl)

    def __copy__(self) -> Self:
        # Otherwise a change of the copy would also be one of the original.
        return deepcopy(self)

    def _change(self, change: pb.Change) -> None:
        self._request.changes.append(change)

    def _expect(self, condition: pb.Condition) -> None:
        self._request.conditions.append(condition)

    def append(self, log: Log, value: Value, *, ttl: Ttl | None = None) -> Self:
        """Add an entry to a `Log`. Its number will be in `Applied.numbers`."""
        self._change(append_to(log, value, ttl))
        return self

    def get(self, key: Key) -> Self:
        """Include a key in `Applied.keys`, with its state after the transaction."""
        self._request.gets.append(to_bytes(key))
        return self


@dataclass(frozen=True)
class Applied:
    """The result of a one-shot transaction whose conditions held. `applied[key]` returns the `KeyState` of a key."""

    commit_ts: int
    """The commit timestamp."""
    repeated: bool
    """Whether an earlier call with the same receipt has made the changes.

    The client then reads `keys` at `commit_ts`. If it cannot, `keys` is empty, and `applied[key]` raises an `Error`
    with the code `CW-CLIENT-RESULT-LOST`.
    """
    keys: Mapping[bytes, KeyState]
    """The state after the transaction of each key of a `get`, `add`, `min` or `max`."""
    numbers: tuple[int, ...] = ()
    """The number of each entry that was appended. A repeated call has them only within the cluster's `gc_life_time`."""

    def __getitem__(self, key: Key) -> KeyState:
        if self.repeated and not self.keys:
            raise _ResultLost(
                f"an earlier call has made the changes, at {self.commit_ts}, and their results could not be read",
                hint="do not make the changes again; read the keys for their current values",
            )
        return self.keys[to_bytes(key)]


class _ResultLost(Error, KeyError):
    code = "CW-CLIENT-RESULT-LOST"


def request_of(one_shot: OneShot, keyspace: str) -> pb.ApplyRequest:
    request = pb.ApplyRequest(keyspace=keyspace)
    request.MergeFrom(one_shot._request)
    return request


async def apply(caller: Caller, request: pb.ApplyRequest, deadline: Deadline) -> Applied:
    effect = Effect.ONCE if request.receipt else Effect.EACH_TIME if request.changes else Effect.NONE
    response = pb.ApplyResponse.FromString(await caller.call("Apply", request, effect, deadline))
    if response.HasField("unmet"):
        raise condition_failed(response.unmet, repeated=response.repeated)
    if not response.HasField("applied"):
        raise unknown(violation("has no outcome"))
    commit_ts = response.applied.commit_ts
    states = list(response.applied.keys)
    if response.repeated:
        states = await _read_results(Reader(caller, lambda: deadline, commit_ts), request)
    keys = {state.key: state_of(state) for state in states}
    return Applied(commit_ts, response.repeated, keys, tuple(response.applied.numbers))


async def _read_results(reader: Reader, request: pb.ApplyRequest) -> list[pb.KeyState]:
    """Return the states that the first call has reported, which a receipt does not keep."""
    computed = (change.key for change in request.changes if action_of(change)[0] in ("add", "min", "max"))
    try:
        return await reader.states(sorted({*request.gets, *computed}))
    except Error:
        # Raising it would say that nothing has changed.
        return []
