"""The calls of `Read` for one timestamp."""

from collections.abc import Callable

from . import coordinator_pb2 as pb
from ._caller import Caller, Effect
from ._failure import violation
from ._timing import Deadline
from .errors import TooOld

READ_KEYS_MAX = 10_000


class Reader:
    def __init__(self, caller: Caller, deadline: Callable[[], Deadline], timestamp: int = 0) -> None:
        self._caller = caller
        self.deadline = deadline
        """Returns the deadline of a call that begins now."""
        # Concurrent first reads each add a timestamp, and the first one counts.
        self._timestamps = [timestamp] if timestamp else []
        self.is_too_old = False

    async def timestamp(self) -> int:
        if not self._timestamps:
            await self.read(pb.ReadRequest(), self.deadline())
        return self._timestamps[0]

    async def states(self, keys: list[bytes]) -> list[pb.KeyState]:
        deadline = self.deadline()
        states: list[pb.KeyState] = []
        while wanted := keys[len(states) : len(states) + READ_KEYS_MAX]:
            found = (await self.read(pb.ReadRequest(keys=wanted), deadline)).keys
            if not 0 < len(found) <= len(wanted):
                raise violation("has the wrong number of keys")
            states += found
        return states

    async def values(self, keys: list[bytes]) -> list[bytes | None]:
        return [state.value if state.HasField("value") else None for state in await self.states(keys)]

    async def read(self, request: pb.ReadRequest, deadline: Deadline) -> pb.ReadResponse:
        request.keyspace = self._caller.keyspace
        while True:
            request.read_ts = self._timestamps[0] if self._timestamps else 0
            try:
                response = pb.ReadResponse.FromString(await self._caller.call("Read", request, Effect.NONE, deadline))
            except TooOld:
                self.is_too_old = True
                raise
            if request.read_ts:
                return response
            self._timestamps.append(response.read_ts)
            # If a concurrent read has chosen another timestamp first, read again at that one.
            if response.read_ts == self._timestamps[0]:
                return response
