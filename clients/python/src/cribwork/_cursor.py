"""A position of a feed that the cluster stores under a name."""

import math
from collections.abc import Sequence
from typing import NamedTuple

from . import feed_pb2 as pb
from ._caller import Caller, Effect
from ._events import Position
from ._timing import Deadline

_SERVICE = "/cribwork.feed.Cursors/"
_MILLISECONDS_MAX = (1 << 63) - 1


class CursorOptions(NamedTuple):
    name: str
    reset: bool
    max_lag: float | None


class Cursor(NamedTuple):
    """Only the consumer with the newest generation can move a cursor."""

    name: str
    generation: int

    async def commit(self, caller: Caller, position: pb.Position, deadline: Deadline) -> None:
        request = pb.CommitRequest(name=self.name, generation=self.generation, position=position)
        await caller.call(_SERVICE + "Commit", request, Effect.ONCE, deadline)


def wire_position(position: Position, prefix: bytes) -> pb.Position:
    key = prefix + position.key if position.start_ts else b""
    return pb.Position(ts=position.timestamp, start_ts=position.start_ts, key=key)


async def open_cursor(
    caller: Caller, options: CursorOptions, spans: Sequence[pb.Span], after: pb.Position | None, deadline: Deadline
) -> pb.Cursor:
    request = pb.OpenRequest(name=options.name, spans=spans, after=after, reset=options.reset)
    if options.max_lag is not None:
        if not options.max_lag > 0:
            raise ValueError(f"max_lag must be above 0 seconds, not {options.max_lag}")
        request.max_lag_ms = math.ceil(min(options.max_lag * 1000, _MILLISECONDS_MAX))
    return pb.Cursor.FromString(await caller.call(_SERVICE + "Open", request, Effect.ONCE, deadline))


async def delete_cursor(caller: Caller, name: str, deadline: Deadline) -> None:
    await caller.call(_SERVICE + "Delete", pb.DeleteRequest(name=name), Effect.ONCE, deadline)
