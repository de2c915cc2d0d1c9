"""An exception interrupts each line of the Python client in turn, as one from a signal handler may."""

import asyncio
import os
import random
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import cribwork
import pytest
from cribwork import AsyncClient, Change, Client
from cribwork.coordinator_pb2 import CommitRequest, ReadRequest, WaitResponse
from cribwork.feed_pb2 import Change as WireChange
from cribwork.feed_pb2 import FollowRequest, FollowResponse

from gateway.driver import result_of, without_loop
from gateway.proxy import LOSE_RESPONSE, Call, Fail, Proxy
from harness.wait import PATIENCE

SEED = int(os.environ.get("INTERRUPT_SEED", "1"))
PACKAGE = str(Path(cribwork.__file__).parent)
PAGE_ROWS = 2

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

Line = tuple[str, int]
Story = Callable[[Any], Awaitable[None]]


class Interrupt(BaseException):
    pass


@contextmanager
def interrupted(line: Line | None = None, visit: int = 0) -> Iterator[Counter[Line]]:
    """Count this thread's visits to the lines of the package, and raise `Interrupt` at one visit."""
    visits = Counter[Line]()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        # Python discards the exceptions of a finalizer.
        if not frame.f_code.co_filename.startswith(PACKAGE) or frame.f_code.co_name == "_close_later":
            return None
        if event == "line":
            here = (Path(frame.f_code.co_filename).name, frame.f_lineno)
            visits[here] += 1
            if (here, visits[here]) == (line, visit):
                raise Interrupt
        return trace

    sys.settrace(trace)
    try:
        yield visits
    finally:
        sys.settrace(None)


async def again(call: Callable[[], Any]) -> Any:
    """Repeat a call that is interrupted, as a program does that catches the exception."""
    while True:
        with suppress(Interrupt):
            return await result_of(call())


class Form:
    """Lets one story use either client."""

    def __init__(self, is_blocking: bool, address: str) -> None:
        self.is_blocking = is_blocking
        self._address = address

    async def next(self, iterator: Any) -> Any:
        return next(iterator, None) if self.is_blocking else await anext(iterator, None)

    def function(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return (lambda tx: without_loop(function(tx))) if self.is_blocking else function

    def interrupt_each_line(self, story: Story, *files: str) -> None:
        visits = self._tell(story)
        assert set(files) <= {file for file, _ in visits}
        choices = random.Random(SEED)
        reached = 0
        for line, total in sorted(visits.items()):
            visit = choices.randint(1, total)
            try:
                reached += self._tell(story, line, visit)[line] >= visit
            except BaseException as error:
                error.add_note(f"interrupted at visit {visit} of {line}")
                raise
        print(f"interrupted {reached} of {len(visits)} lines")
        # Timing decides how often a few lines run.
        assert reached >= 0.9 * len(visits)

    def _tell(self, story: Story, line: Line | None = None, visit: int = 0) -> Counter[Line]:
        db = (Client if self.is_blocking else AsyncClient)(self._address, timeout=PATIENCE)
        tell = without_loop if self.is_blocking else asyncio.run
        with interrupted(line, visit) as visits:
            tell(story(db))
        without_loop(result_of(db.close()))
        return visits


@pytest.fixture(params=["blocking", "asyncio"])
def form(request: pytest.FixtureRequest, proxy: Proxy) -> Form:
    return Form(request.param == "blocking", proxy.address)


def test_a_feed_goes_on_exactly(form: Form, proxy: Proxy, p: bytes) -> None:
    def break_early(call: Call) -> Iterator[bytes]:
        """Each stream has two responses of at most two changes. A node would take long to start so many."""
        after = FollowRequest.FromString(call.request).after
        rest = [WireChange(key=key, start_ts=start + 1, commit_ts=start + 2) for key in keys if key > after.key]
        for part in (rest[:2], rest[2:4]):
            yield FollowResponse(changes=part).SerializeToString()
        yield from Fail("UNAVAILABLE")(call)

    proxy.always["Follow"] = break_early
    start = 1
    keys = [p + b"%d" % number for number in range(7)]

    async def story(client: Any) -> None:
        feed = await again(lambda: client.follow(p, after=start))
        events = await again(lambda: iter(feed) if form.is_blocking else aiter(feed))
        for key in keys:
            change = await again(lambda: form.next(events))
            assert isinstance(change, Change)
            assert (change.key, (await again(lambda: feed.position)).key) == (key, key)

    form.interrupt_each_line(story, "_feed.py", "_page.py", "_stream.py")


def in_small_pages(call: Call) -> Iterator[bytes]:
    request = ReadRequest.FromString(call.request)
    for scan in request.scans:
        scan.limit = PAGE_ROWS
    call.request = request.SerializeToString()
    return call.forward()


def test_a_scan_goes_on_exactly(form: Form, db: Client, proxy: Proxy, p: bytes) -> None:
    proxy.always["Read"] = in_small_pages
    # The commit is only inspected, so each run finds the same rows.
    proxy.always["Commit"] = Fail("PERMISSION_DENIED", "CW-AUTH-DENIED")
    db.run(lambda tx: [tx.put(p + key, 1) for key in (b"a", b"c", b"d")])

    async def check(reads: Any, expected: list[tuple[bytes, bytes]], **options: object) -> None:
        rows = await again(lambda: reads.scan(p, **options))
        found = []
        while row := await again(lambda: form.next(rows)):
            found.append((row.key.removeprefix(p), row.value))
        assert found == expected

    async def function(tx: Any) -> None:
        await again(lambda: tx.put(p + b"b", 2).delete(p + b"c"))
        await check(tx, [(b"a", b"1"), (b"b", b"2"), (b"d", b"1")])

    async def story(client: Any) -> None:
        await check(await again(client.snapshot), [(b"d", b"1"), (b"c", b"1"), (b"a", b"1")], reverse=True, limit=3)
        with pytest.raises(cribwork.Denied):
            await again(lambda: client.run(form.function(function)))

    form.interrupt_each_line(story, "_scan.py", "_page.py", "_transaction.py")
    for call in proxy.calls("Commit"):
        spans = CommitRequest.FromString(call.request).read_spans
        assert [(span.start, span.end) for span in spans] == [cribwork.keys.bounds(p)]


def test_a_commit_is_whole_and_applied_at_most_once(form: Form, db: Client, proxy: Proxy, p: bytes) -> None:
    numbers = count()
    has_returned: dict[bytes, bool] = {}

    async def story(client: Any) -> None:
        key = p + b"%d/" % next(numbers)
        has_returned[key] = False

        def overtake(call: Call) -> Iterator[bytes]:
            db.run(lambda tx: tx.put(key + b"read", 10))
            return call.forward()

        async def function(tx: Any) -> None:
            tx.add(key + b"count", 1).put(key + b"copy", await result_of(tx.get_int(key + b"read")))

        proxy.next["Commit"].clear()
        proxy.next["Commit"] += [overtake, LOSE_RESPONSE]
        with suppress(Interrupt):
            await result_of(client.run(form.function(function)))
            has_returned[key] = True
        # The client still works.
        assert await again(lambda: client.snapshot().get(key + b"absent")) is None

    form.interrupt_each_line(story, "_run.py", "_transaction.py", "_caller.py", "_link.py", "_connection.py")
    for key, is_committed in has_returned.items():
        count_and_copy = db.snapshot().get_many([key + b"count", key + b"copy"])
        assert count_and_copy == [b"1", b"10"] or (count_and_copy == [None, None] and not is_committed)


def test_a_wait_never_commits_and_leaves_the_client_usable(form: Form, db: Client, proxy: Proxy, p: bytes) -> None:
    proxy.always["Wait"] = lambda _: iter([WaitResponse(changed=True).SerializeToString()])

    async def story(client: Any) -> None:
        runs = count()

        async def function(tx: Any) -> None:
            await result_of(tx.get(p))
            if next(runs) < 2:
                tx.put(p, "discarded").wait()

        proxy.next["Wait"].clear()
        proxy.next["Wait"].append(Fail("UNAVAILABLE"))
        await again(lambda: client.run(form.function(function)))

    form.interrupt_each_line(story, "_wait.py", "_endpoints.py")
    assert db.get(p) is None
