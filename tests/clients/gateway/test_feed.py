"""The feed of the Python client."""

import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from threading import Event

import cribwork
import pytest
from cribwork import Change, Checkpoint, Client, Feed, Position, Span
from cribwork.feed_pb2 import FollowResponse

from gateway.proxy import Call, Fail, Proxy
from harness.balancer import balanced
from harness.cluster import STORES, Cluster
from harness.process import run
from harness.wait import PATIENCE, wait_for


def write(db: Client, *keys: bytes) -> int:
    commit_ts = db.run(lambda tx: [tx.put(key, "v") for key in keys])[0].commit_ts
    assert commit_ts
    return commit_ts


def changes_until(feed: Feed, timestamp: int) -> list[Change]:
    changes = []
    while not isinstance(event := feed.next(), Checkpoint) or event.timestamp < timestamp:
        changes += [event] if isinstance(event, Change) else []
    return changes


def keys_until(feed: Feed, timestamp: int) -> list[bytes]:
    return [change.key for change in changes_until(feed, timestamp)]


def test_a_feed_continues_its_snapshot(db: Client, p: bytes) -> None:
    write(db, p + b"a1")
    with db.follow(p + b"a", Span(p + b"c", p + b"d")) as feed:
        snapshot = db.snapshot(feed.position.timestamp)
        first = db.run(lambda tx: tx.delete(p + b"a1").put(p + b"b", 1).put(p + b"c", "").put(p + b"d", 1)).commit_ts
        second = write(db, p + b"a2")
        assert list(snapshot.scan(p)) == [(p + b"a1", b"v")]
        assert [(it.key, it.value, it.commit_ts, it.last) for it in changes_until(feed, second)] == [
            (p + b"a1", None, first, False),
            (p + b"c", b"", first, True),
            (p + b"a2", b"v", second, True),
        ]
    with pytest.raises(cribwork.Closed):
        feed.next()


def test_a_feed_resumes_within_a_transaction(db: Client, p: bytes) -> None:
    with db.follow(p) as feed:
        start, end = feed.position, write(db, p + b"a", p + b"b", p + b"c")
        next(event for event in feed if isinstance(event, Change))
    with db.follow(p, after=Position.parse(str(feed.position))) as resumed:
        assert keys_until(resumed, end) == [p + b"b", p + b"c"]
    with db.follow(p, after=start.timestamp) as resumed:
        assert keys_until(resumed, end) == [p + b"a", p + b"b", p + b"c"]
    with (
        db.follow(p, after=replace(start, cluster=start.cluster ^ 1)) as foreign,
        pytest.raises(cribwork.HistoryDestroyed),
    ):
        foreign.next()


def test_a_broken_stream_neither_loses_nor_repeats_a_change(
    db: Client, proxied: Client, proxy: Proxy, p: bytes
) -> None:
    def end_after_one_change(call: Call) -> Iterator[bytes]:
        for response in map(FollowResponse.FromString, call.forward()):
            if response.changes:
                yield FollowResponse(changes=response.changes[:1]).SerializeToString()
                return
            yield response.SerializeToString()

    proxy.next["Follow"] += [Fail("UNAVAILABLE"), Fail("RESOURCE_EXHAUSTED", "CW-SERVER-BUSY")]
    proxy.always["Follow"] = end_after_one_change
    keys = [p + b"%d" % number for number in range(5)]
    with proxied.follow(p) as feed:
        write(db, *keys[:3])
        assert keys_until(feed, write(db, *keys[3:])) == keys


def test_a_slow_stream_outlasts_silence_and_timeouts(db: Client, proxied: Client, proxy: Proxy, p: bytes) -> None:
    """A node may need long to sort a backlog. A feed that only ever started again would never get it."""
    rival_started = Event()

    def slow(call: Call) -> Iterator[bytes]:
        rival_started.wait(PATIENCE)
        return call.forward()

    def silent(call: Call) -> Iterator[bytes]:
        rival_started.set()
        call.wait_until_abandoned()
        return iter(())

    proxy.next["Follow"].append(slow)
    proxy.always["Follow"] = silent
    events: list[Change | Checkpoint | None] = []
    with proxied.follow(p, after=write(db, p) - 1, timeout=0.5) as feed:

        def has_change() -> bool:
            try:
                events.append(feed.next())
            except cribwork.DeadlineExceeded:
                events.append(None)
            return isinstance(events[-1], Change)

        wait_for("the change", has_change)
    assert events[0] is None


def test_another_thread_ends_the_loop(db: Client, p: bytes) -> None:
    feed, waiting = db.follow(p), Event()

    def consume() -> None:
        for _ in feed:
            waiting.set()

    with ThreadPoolExecutor(1) as pool:
        loop = pool.submit(consume)
        assert waiting.wait(PATIENCE)
        db.close()
        loop.result(PATIENCE)


def test_an_open_feed_does_not_keep_a_program_from_exiting(shared: Cluster, tmp_path: Path) -> None:
    program = f"import cribwork; feed = cribwork.Client('{shared.endpoints}').follow('none'); feed.next()"
    assert run([sys.executable, "-c", program], tmp_path / "program.log") == ""


def test_feeds_leave_a_frozen_node(cluster: Cluster) -> None:
    with balanced(cluster) as address, Client(address, timeout=PATIENCE) as db:
        # The balancer takes turns, so each node serves one of these.
        feeds = [db.follow() for _ in STORES]
        before = write(db, b"before")
        assert [keys_until(feed, before) for feed in feeds] == [[b"before"]] * len(feeds)
        cluster.nodes[1].send(signal.SIGSTOP)
        after = write(db, b"\x01", b"\xf0")
        assert [keys_until(feed, after) for feed in feeds] == [[b"\x01", b"\xf0"]] * len(feeds)
