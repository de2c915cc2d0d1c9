"""The change feed, which resumes at another node if its own fails or stays silent."""

import time
from collections.abc import Sequence
from typing import Any, Self, TypeAlias

from . import feed_pb2 as pb
from ._caller import Caller
from ._cursor import Cursor, CursorOptions, open_cursor, wire_position
from ._events import Change, Checkpoint, Position
from ._failure import Failure
from ._page import Page
from ._pending import Pending
from ._stream import Stream
from ._timing import Backoff, Deadline, unix_time
from .errors import Closed, Error, InvalidRequest
from .keys import Key, Span, bounds

# How long a feed waits before it also asks another node. An idle feed has a checkpoint every second.
SILENCE_SECONDS = 4.0
# A silent node may be frozen, or busy with a backlog. So its stream stays open beside the newest one, and the first of
# the two that responds continues the feed.
STREAMS_MAX = 2

_FOLLOW = "/cribwork.feed.Feed/Follow"

_Event: TypeAlias = tuple[Change | Checkpoint, Position]


class _Response(Page[_Event]):
    """The events of one response, each with the position after it, and the search for the next response."""

    def __init__(self, start: Position | None, events: Sequence[_Event] = (), source: Stream | None = None) -> None:
        super().__init__(events)
        self._start = start
        # The next message of each stream. All of them continue after the last of these events.
        self.streams: dict[Stream, Pending[bytes]] = {source: Pending()} if source else {}
        # When to open the next stream. Silence counts only from the time that the consumer waits.
        self.open_at: float | None = None
        self.silence = SILENCE_SECONDS
        self.pauses = Backoff()
        self.last_failure: Error | None = None

    @property
    def position(self) -> Position | None:
        taken = self.taken
        return self.items[taken - 1][1] if taken else self._start

    def drop(self, stream: Stream) -> None:
        self.streams.pop(stream, None)
        stream.connection.close()

    def fail(self, failure: Failure, stream: Stream | None = None) -> None:
        self.last_failure = failure.error()
        self.open_at = time.monotonic() + self.pauses.take()
        if stream:
            self.drop(stream)
        if not failure.is_retryable:
            raise failure.error()


class AsyncFeed:
    """The `Feed` of an `AsyncClient`. Loop over it with `async for`. An `async with` block closes it."""

    def __init__(
        self, caller: Caller, prefix: bytes, keys: Sequence[Key | Span], after: Position | None, timeout: float
    ) -> None:
        self._caller = caller
        self._prefix = prefix
        self._timeout = timeout
        self._spans = [
            pb.Span(start=prefix + start, end=prefix + end if end else bounds(prefix)[1])
            for start, end in map(bounds, keys or [b""])
        ]
        self._turns = caller.endpoints.turns()
        self._closed: Pending[None] = Pending()
        self._closers = (self._closed, caller.endpoints.closed)
        self._response = _Response(after)
        self._cursor: Cursor | None = None

    @property
    def position(self) -> Position:
        """The position after the last event that was delivered."""
        position = self._response.position
        assert position, "a feed starts with a position or a checkpoint"
        return position

    async def next(self) -> Change | Checkpoint:
        """Wait for the next event. See `Feed.next`."""
        await self._fill()
        return self._take()

    async def commit(self) -> None:
        """Store `position` in the feed's cursor. See `Feed.commit`."""
        if self._cursor is None:
            raise InvalidRequest("the feed has no cursor", hint="pass cursor=NAME to follow")
        position = wire_position(self.position, self._prefix)
        await self._cursor.commit(self._caller, position, Deadline(min(self._timeout, self._caller.timeout(None))))

    async def close(self) -> None:
        """End the feed, and any loop over it."""
        self._closed.complete(None)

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

    async def _open_cursor(self, options: CursorOptions, deadline: Deadline) -> None:
        after = self._response.position
        wanted = wire_position(after, self._prefix) if after else None
        opened = await open_cursor(self._caller, options, self._spans, wanted, deadline)
        self._cursor = Cursor(opened.name, opened.generation)
        # Only the caller's form of a position says which cluster it is from.
        if (stored := opened.position) != wanted:
            self._response = _Response(Position(stored.ts, 0, stored.start_ts, stored.key.removeprefix(self._prefix)))

    def _take(self) -> Change | Checkpoint:
        return self._response.take(lambda item: item[0])

    async def _fill(self, deadline: Deadline | None = None) -> None:
        """Wait until there is an event to take."""
        while not any(closer.is_done for closer in self._closers):
            response = self._response
            if response.has_more:
                return
            deadline = deadline or Deadline(self._timeout)
            if not deadline.left():
                silence = next((stream.connection.silence().error() for stream in response.streams), None)
                raise deadline.exceeded(response.last_failure, silence)
            await self._receive(response, deadline)
        raise Closed("the feed is closed")

    async def _receive(self, response: _Response, deadline: Deadline) -> None:
        """Wait until a stream responds or fails, or it is time for another one."""
        self._caller.endpoints.check_open()
        if response.open_at is None:
            response.open_at = time.monotonic() + (response.silence if response.streams else 0)
        streams = response.streams.copy()
        for stream, message in streams.items():
            stream.read_into(message)
        awaited: list[Pending[Any]] = [*streams.values(), *(stream.ended for stream in streams), *self._closers]
        await self._caller.runtime.wait(awaited, min(response.open_at - time.monotonic(), deadline.left()))
        if self._response is not response or any(closer.is_done for closer in self._closers):
            return
        if source := next((stream for stream, message in streams.items() if message.is_done), None):
            self._accept(response, source)
        elif ended := next((stream for stream in streams if stream.ended.is_done), None):
            response.fail(ended.ended.result, ended)
        elif time.monotonic() >= response.open_at:
            self._open(response)

    def _accept(self, previous: _Response, source: Stream) -> None:
        for rival in previous.streams.keys() - {source}:
            previous.drop(rival)
        message = pb.FollowResponse.FromString(previous.streams[source].result)
        start = previous.position
        cluster = start.cluster if start else 0
        events: list[_Event] = []
        for it in message.changes:
            key = it.key.removeprefix(self._prefix)
            value = None if it.deleted else it.value
            change = Change(key, value, it.start_ts, it.commit_ts, it.last, unix_time(it.deadline_ms))
            events.append((change, Position(it.commit_ts, cluster, it.start_ts, key, message.history_id)))
        if message.checkpoint:
            position = Position(message.checkpoint, message.cluster_id, history=message.history_id)
            events.append((Checkpoint(message.checkpoint), position))
        self._response = _Response(start, events, source)

    def _open(self, response: _Response) -> None:
        if len(response.streams) == STREAMS_MAX:
            # That node may also have been busy, so its successor gets longer.
            response.silence *= 2
            response.drop(list(response.streams)[-1])
        scope = pb.SCOPE_KEYSPACE if self._caller.keyspace else pb.SCOPE_V1
        request = pb.FollowRequest(spans=self._spans, scope=scope)
        if after := response.position:
            request.after.CopyFrom(wire_position(after, self._prefix))
            request.cluster_id = after.cluster
            request.history_id = after.history
            request.identified = after.cluster != 0
        try:
            connection = self._caller.endpoints.connect(next(self._turns))
        except Failure as failure:
            response.fail(failure)
            return
        response.streams[Stream(connection, _FOLLOW, request.SerializeToString(), self._closers)] = Pending()
        response.open_at = time.monotonic() + response.silence
