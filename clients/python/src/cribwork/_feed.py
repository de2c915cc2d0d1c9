"""The change feed, which resumes at another node if its own fails or stays silent."""

import time
from collections import deque
from collections.abc import Sequence
from typing import Self

from . import feed_pb2 as pb
from ._caller import Caller
from ._events import Change, Checkpoint, Position
from ._failure import Failure
from ._runtime import Pending
from ._timing import Backoff, Deadline
from .errors import Closed, Error
from .keys import Key, Span, bounds

# How long a feed waits before it also asks another node. An idle feed has a checkpoint every second.
SILENCE_SECONDS = 4.0
# A silent node may be frozen, or busy with a backlog. So its stream stays open beside the newest one, and the first of
# the two that responds continues the feed.
STREAMS_MAX = 2


class _Stream:
    """One call of `Follow`, on its own connection. It reads a response only when the feed needs one."""

    def __init__(self, caller: Caller, address: str, request: pb.FollowRequest) -> None:
        self._runtime = caller.runtime
        self._connection = caller.endpoints.connect(address)
        self._read = self._connection.stream("/cribwork.feed.Feed/Follow", request.SerializeToString())
        self._pending: Pending[bytes | Failure] | None = None

    def pending(self) -> Pending[bytes | Failure]:
        self._pending = self._pending or self._runtime.start(self._read())
        return self._pending

    def take(self) -> bytes | Failure:
        result, self._pending = self.pending().result(), None
        return result

    async def close(self) -> None:
        if self._pending:
            self._pending.cancel()
        await self._connection.close()


class AsyncFeed:
    """Delivers each committed change once, ordered by commit timestamp, start timestamp and key. For one consumer."""

    def __init__(
        self, caller: Caller, prefix: bytes, keys: Sequence[Key | Span], after: Position | None, timeout: float
    ) -> None:
        self._caller, self._prefix, self._position, self._timeout = caller, prefix, after, timeout
        self._spans = [
            pb.Span(start=prefix + start, end=prefix + end if end else bounds(prefix)[1])
            for start, end in map(bounds, keys or [b""])
        ]
        self._turns = caller.endpoints.turns()
        self._streams: list[_Stream] = []
        # The rest of one response.
        self._events: deque[tuple[Change | Checkpoint, Position]] = deque()
        self._is_closed = False
        self._reset()

    @property
    def position(self) -> Position:
        """The position after the last event that was delivered."""
        assert self._position, "a feed starts with a position or a checkpoint"
        return self._position

    async def next(self) -> Change | Checkpoint:
        """Wait for the next event. No error loses one, so after `DeadlineExceeded` this may be called again.

        After `TooOld` or `HistoryDestroyed`, the consumer must start again from a snapshot.
        """
        deadline = Deadline(self._timeout)
        while not self._is_closed:
            if self._events:
                event, self._position = self._events.popleft()
                return event
            if not deadline.left():
                raise deadline.exceeded(self._last_failure)
            await self._receive(deadline)
        await self._close_streams(self._streams)
        raise Closed("the feed is closed")

    async def close(self) -> None:
        """End the feed, and any loop over it."""
        self._is_closed = True
        await self._close_streams(self._streams)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change | Checkpoint:
        try:
            return await self.next()
        except Closed:
            raise StopAsyncIteration from None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _reset(self) -> None:
        # When to open the next stream. Silence counts only from the time that the consumer waits.
        self._open_at: float | None = None
        self._silence, self._pauses = SILENCE_SECONDS, Backoff()
        self._last_failure: Error | None = None

    async def _receive(self, deadline: Deadline) -> None:
        """Wait until a stream responds or fails, or it is time for another one."""
        if self._open_at is None:
            self._open_at = time.monotonic() + (self._silence if self._streams else 0)
        seconds = max(0, min(self._open_at - time.monotonic(), deadline.left()))
        if streams := list(self._streams):
            await self._caller.runtime.wait([stream.pending() for stream in streams], seconds)
        else:
            await self._caller.runtime.sleep(seconds)
        if self._is_closed:
            return
        if ready := [stream for stream in streams if stream.pending().done()]:
            await self._accept(ready[0])
        elif time.monotonic() >= self._open_at:
            await self._open()

    async def _accept(self, stream: _Stream) -> None:
        result = stream.take()
        if isinstance(result, Failure):
            await self._close_streams([stream])
            self._fail(result)
            return
        response = pb.FollowResponse.FromString(result)
        cluster = self._position.cluster if self._position else 0
        for it in response.changes:
            key = it.key.removeprefix(self._prefix)
            change = Change(key, None if it.deleted else it.value, it.start_ts, it.commit_ts, it.last)
            self._events.append((change, Position(it.commit_ts, cluster, it.start_ts, key)))
        if response.checkpoint:
            self._events.append((Checkpoint(response.checkpoint), Position(response.checkpoint, response.cluster_id)))
        self._reset()
        await self._close_streams([other for other in self._streams if other is not stream])

    def _fail(self, failure: Failure) -> None:
        self._last_failure, self._open_at = failure.error(), time.monotonic() + self._pauses.take()
        if not failure.is_retryable:
            raise self._last_failure

    async def _open(self) -> None:
        if len(self._streams) == STREAMS_MAX:
            # That node may also have been busy, so its successor gets longer.
            self._silence *= 2
            await self._close_streams(self._streams[1:])
        scope = pb.SCOPE_KEYSPACE if self._caller.keyspace else pb.SCOPE_V1
        request = pb.FollowRequest(spans=self._spans, scope=scope)
        if after := self._position:
            key = self._prefix + after.key if after.start_ts else b""
            request.after.CopyFrom(pb.Position(ts=after.timestamp, start_ts=after.start_ts, key=key))
            request.cluster_id, request.identified = after.cluster, after.cluster != 0
        self._open_at = time.monotonic() + self._silence
        try:
            self._streams.append(_Stream(self._caller, next(self._turns), request))
        except Failure as failure:
            self._fail(failure)

    async def _close_streams(self, streams: list[_Stream]) -> None:
        self._streams = [stream for stream in self._streams if stream not in streams]
        for stream in streams:
            await stream.close()
