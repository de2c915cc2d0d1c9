"""Expiry, logs, conditions, paging, deleting spans, cursors and the node for tests, in the Python client."""

import asyncio
import math
import pickle
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from typing import Any

import cribwork
import pytest
from cribwork import AsyncClient, AsyncTransaction, Change, Client, Feed, OneShot, Span, Transaction, pack
from cribwork.coordinator_pb2 import CommitResponse
from cribwork.testing import Node

from gateway.proxy import LOSE_RESPONSE, Call, Proxy
from harness.cluster import Cluster
from harness.ports import is_listening
from harness.wait import PATIENCE, wait_for

TEN_YEARS = 3653 * 86400


def next_change(feed: Feed) -> Change:
    return next(event for event in feed if isinstance(event, Change))


def test_a_value_is_gone_at_its_deadline(db: Client, p: bytes) -> None:
    with db.follow(p) as feed:
        commit_ts = db.run(lambda tx: tx.put(p, "brief", ttl=0.25)).commit_ts
        assert commit_ts
        deadline_ms = (commit_ts >> 18) + 250
        first = db.snapshot(commit_ts)
        (row,) = first.scan(p)
        assert [first.get_state(p).deadline, row.deadline, next_change(feed).deadline] == [deadline_ms / 1000] * 3
        assert (row, pickle.loads(pickle.dumps(row)).deadline) == ((p, b"brief"), row.deadline)
    wait_for("the deadline", lambda: db.snapshot().now() > deadline_ms / 1000)
    assert [db.snapshot((deadline_ms << 18) + step).get(p) for step in (-1, 0)] == [b"brief", None]


def test_a_feed_shows_the_deletion_of_an_expired_key(db: Client, p: bytes) -> None:
    with db.follow(p) as feed:
        db.put(p, "brief", ttl=0.05)
        values: list[bytes | None] = []

        def is_deleted() -> bool:
            values.extend([event.value] if isinstance(event := feed.next(), Change) else [])
            return values == [b"brief", None]

        wait_for("the deletion", is_deleted, timeout=30)


def test_only_a_put_replaces_a_deadline(db: Client, p: bytes) -> None:
    first = db.apply(OneShot().add(p, 1, ttl=timedelta(hours=1)))[p]
    assert first.deadline == ((first.version >> 18) + 3_600_000) / 1000
    assert db.run(lambda tx: tx.add(p, 5, ttl=9).min(p, 4, ttl=9).max(p, 2).get_int(p)) == 4
    assert (db.get(p), db.snapshot().get_state(p).deadline) == (b"4", first.deadline)
    own = db.run(lambda tx: list(tx.add(p, 1).put(p + b"b", "new", ttl=TEN_YEARS).scan(p)))
    assert [(row.value, row.deadline) for row in own] == [(b"5", first.deadline), (b"new", None)]
    db.put(p, 0)
    assert db.snapshot().get_state(p).deadline is None


@pytest.mark.parametrize("ttl", [0, -1, 0.0009, math.nan, math.inf, TEN_YEARS + 1, 10**400, timedelta(0)])
def test_a_wrong_ttl_is_refused_before_anything_is_buffered(db: Client, p: bytes, ttl: Any) -> None:
    def function(tx: Transaction) -> Transaction:
        methods: list[Callable[..., object]] = [tx.put, tx.add, tx.min, tx.max, tx.append]
        for method in methods:
            with pytest.raises(cribwork.InvalidRequest, match="from 1 ms to ten years"):
                method((p,), 1, ttl=ttl)
        return tx

    assert db.run(function).commit_ts is None
    with pytest.raises(cribwork.InvalidRequest, match="from 1 ms to ten years"):
        OneShot(receipt=p, receipt_ttl=ttl)


def test_a_receipt_expires_and_repeats_its_numbers(proxied: Client, proxy: Proxy, p: bytes) -> None:
    proxy.next["Apply"].append(LOSE_RESPONSE)
    applied = proxied.apply(OneShot(receipt=p, receipt_ttl=600).append((p,), "a").append((p,), "b"))
    assert (applied.repeated, applied.numbers) == (True, (1, 2))
    assert proxied.snapshot().get_state(p).deadline == ((applied.commit_ts >> 18) + 600_000) / 1000


def test_concurrent_appends_have_no_gaps_and_no_conflicts(db: Client, p: bytes) -> None:
    runs: list[int] = []

    def append(tx: Transaction, value: int) -> cribwork.LogEntry:
        runs.append(value)
        return tx.append(p.decode(), value)

    with ThreadPoolExecutor(8) as pool:
        numbers = list(pool.map(lambda value: db.run(append, value).number, range(300)))
    assert (sorted(numbers), len(runs)) == (list(range(1, 301)), 300)
    expected = sorted((pack((p.decode(), number)), b"%d" % value) for value, number in enumerate(numbers))
    assert list(db.snapshot().scan((p.decode(),))) == expected


def test_a_lost_commit_returns_the_number_of_each_entry(proxied: Client, proxy: Proxy, p: bytes) -> None:
    def function(tx: Transaction) -> list[cribwork.LogEntry]:
        entries = [tx.append((p, "b"), 1), tx.put(p, 1).append((p, "a"), 2, ttl=600), tx.append((p, "b"), 3)]
        assert tx.count((p, "a")) == 0
        with pytest.raises(cribwork.InvalidRequest, match="at the commit"):
            _ = entries[0].number
        return entries

    proxied.apply(OneShot().append((p, "b"), 0))
    proxy.next["Commit"].append(LOSE_RESPONSE)
    assert [entry.number for entry in proxied.run(function)] == [2, 1, 3]
    snapshot = proxied.snapshot()
    assert [row.value for row in snapshot.scan((p, "b"))] == [b"0", b"1", b"3"]
    assert snapshot.get_state((p, "a", 1)).deadline


@pytest.mark.parametrize(
    ("suffix", "value", "code"),
    [(b"\xff", "text", "CW-LOG-COUNTER"), (b"\xff", -1, "CW-LOG-COUNTER"), (pack((1,)), "", "CW-LOG-ENTRY-TAKEN")],
)
def test_a_damaged_log_changes_nothing(db: Client, p: bytes, suffix: bytes, value: str | int, code: str) -> None:
    db.put(pack((p,)) + suffix, value)
    with pytest.raises(cribwork.LogDamaged, match=code):
        db.run(lambda tx: tx.put(p, 1).append((p,), "entry"))
    assert db.get(p) is None


def test_a_condition_tests_the_newest_state_without_a_rerun(db: Client, p: bytes) -> None:
    stock = ("stock", 48, p)
    runs: list[int] = []

    def buy(tx: Transaction, meanwhile: int) -> None:
        runs.append(tx.get_int(p))
        db.put(stock, meanwhile)
        tx.put(p + b"bought", meanwhile).add(stock, -1).expect(p, None).expect_at_least(stock, 1)

    db.run(buy, 1)
    with pytest.raises(cribwork.ConditionFailed, match=r'key \("stock", 48, b.test/') as failed:
        db.run(buy, meanwhile=0)
    assert (failed.value.index, failed.value.found) == (1, db.snapshot().get_state(stock))
    assert (len(runs), db.get(p + b"bought")) == (2, b"1")


def test_a_transaction_may_have_only_conditions(db: Client, p: bytes) -> None:
    db.put(p, 1)
    db.run(lambda tx: tx.expect_version(p, tx.snapshot().get_state(p).version))
    with pytest.raises(cribwork.ConditionFailed):
        db.run(lambda tx: tx.expect_at_most(p, 0))


def test_an_unmet_condition_after_a_loss_is_unknown(proxied: Client, proxy: Proxy, p: bytes) -> None:
    def unmet(_: Call) -> Any:
        return iter([CommitResponse(unmet={"found": {"key": p}}).SerializeToString()])

    proxy.next["Commit"] += [LOSE_RESPONSE, unmet]
    with pytest.raises(cribwork.OutcomeUnknown, match="condition 0"):
        proxied.run(lambda tx: tx.expect(p, None).put(p, 1))


READS: dict[str, tuple[Callable[[Transaction, bytes], object], int]] = {
    "snapshot": (lambda tx, p: (tx.snapshot().get(p), tx.snapshot().count(p)), 1),
    "get_state": (lambda tx, p: tx.get_state(p), 2),
    "first": (lambda tx, p: tx.first(p), 2),
    "first after it": (lambda tx, p: tx.first(p, after=p), 1),
    "count": (lambda tx, p: tx.count(p), 2),
    "delete_span": (lambda tx, p: tx.delete_span(p), 2),
}


@pytest.mark.parametrize("name", READS)
def test_which_reads_conflict(db: Client, p: bytes, name: str) -> None:
    read, expected = READS[name]
    times: list[float] = []

    def function(tx: Transaction) -> None:
        times.append(tx.now())
        assert tx.snapshot().timestamp() >> 18 == round(times[-1] * 1000)
        if len(times) == 1:
            db.put(p, 1)
        read(tx, p)
        tx.put((p,), 1)

    db.run(function)
    assert len(times) == expected


def test_after_continues_behind_a_row_or_an_id(db: Client, p: bytes) -> None:
    ids: list[Any] = [(None,), (b"b",), "a", ("a", 1), ((1, 2),), 0, 7, (7, "x"), 300]
    keys = [pack((p, *(it if isinstance(it, tuple) else (it,)))) for it in ids]
    # This is the counter of the log (p, "z").
    ids.insert(4, counter := pack((p, "z")) + b"\xff")
    keys.insert(4, counter)
    db.run(lambda tx: [tx.put(key, "") for key in keys])
    snapshot = db.snapshot()
    for index, (key, id_) in enumerate(zip(keys, ids, strict=True)):
        for after in (key, id_):
            assert [row.key for row in snapshot.scan((p,), after=after)] == keys[index + 1 :]
            assert [row.key for row in snapshot.scan((p,), after=after, reverse=True)] == keys[:index][::-1]
        assert snapshot.first((p,), after=ids[index - 1] if index else None) == (id_, b"")
        assert snapshot.count(pack((p,)), after=key) == len(keys) - index - 1
    assert snapshot.first((p,), after=300) is None
    assert snapshot.first(pack((p,)), reverse=True) == (keys[-1], b"")
    assert snapshot.count((p,), limit=3) == 3
    assert snapshot.count(Span(keys[2], keys[4]), after=keys[0]) == 2
    assert snapshot.count(Span(keys[2], keys[4]), after=keys[6]) == 0
    with pytest.raises(TypeError, match="needs a tuple"):
        snapshot.first("orders", after=1)
    with pytest.raises(ValueError, match="lacks the prefix"):
        snapshot.first((p,), after=b"b")


def test_a_span_is_deleted_atomically_or_in_batches(db: Client, p: bytes) -> None:
    db.run(lambda tx: [tx.put((p, number), "") for number in range(10_000)])
    db.run(lambda tx: tx.put((p, 10_000), "").put((p,), "outside"))
    with pytest.raises(cribwork.InvalidRequest, match="at most 10000 keys"):
        db.run(lambda tx: tx.delete_span((p,)))
    assert db.run(lambda tx: (tx.put((p, 5, "own"), "").delete_span((p, 5)), tx.get((p, 5, "own")))) == (1, None)
    assert db.delete_span((p,)) == 10_001
    assert list(db.snapshot().scan(pack((p,)))) == [(pack((p,)), b"outside")]


def test_long_keys_are_deleted_in_batches_that_fit_a_request(db: Client, p: bytes) -> None:
    for batch in range(3):
        db.run(lambda tx, it: [tx.put((p, it, number, "k" * 3000), "") for number in range(1000)], batch)
    assert (db.delete_span((p,)), db.snapshot().first((p,))) == (3000, None)


def test_run_passes_keywords(db: Client, proxied: Client, proxy: Proxy, p: bytes) -> None:
    def load(tx: Transaction, *, rows: Any) -> None:
        tx.put(p, ",".join(rows))

    db.run(load, rows="ab")
    assert db.run(function=lambda tx: tx.get(p), timeout=PATIENCE) == b"a,b"
    proxy.next["Commit"].append(lambda _: iter([CommitResponse(conflict={"key": b"hot"}).SerializeToString()]))
    with pytest.raises(cribwork.InvalidRequest, match="iterator `rows`"):
        proxied.run(load, rows=iter("cd"))


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        (pack(("user", 48)), '("user", 48)'),
        (pack(('é"\n', (None, 1.5))), '("\\u00e9\\"\\n", (None, 1.5))'),
        (pack((7,)), "(7,)"),
        (b"0123456789abcdefg", "b'0123456789abcdefg'"),
        (b"\x00\x00", r"b'\x00\x00'"),
        (b"\x02user", r"b'\x02user'"),
    ],
)
def test_an_error_shows_a_tuple_key_as_a_tuple(proxied: Client, proxy: Proxy, key: bytes, shown: str) -> None:
    proxy.next["Commit"].append(lambda _: iter([CommitResponse(unmet={"found": {"key": key}}).SerializeToString()]))
    with pytest.raises(cribwork.ConditionFailed) as failed:
        proxied.put(key, 1)
    assert failed.value.message.endswith(f"key {shown}")


@pytest.mark.parametrize("keyspace", [None, "cursors"])
def test_a_cursor_resumes_after_its_last_commit(shared: Cluster, p: bytes, keyspace: str | None) -> None:
    if keyspace:
        shared.ask("keyspace", "create", keyspace)
    with Client(shared.endpoints, keyspace=keyspace, timeout=PATIENCE) as db:
        follow = partial(db.follow, p, cursor=p.decode())
        first = follow(max_lag=600)
        db.run(lambda tx: tx.put(p + b"a", 1).put(p + b"b", 2))
        assert next_change(first).key == p + b"a"
        first.commit()
        assert next_change(first).key == p + b"b"
        assert next_change(follow()).key == p + b"b"
        with pytest.raises(cribwork.Fenced):
            first.commit()
        with pytest.raises(cribwork.InvalidRequest):
            db.follow(p + b"other", cursor=p.decode())
        fresh = follow(reset=True)
        db.put(p + b"c", 3)
        assert next_change(fresh).key == p + b"c"
        db.delete_cursor(p.decode())
        with pytest.raises(cribwork.Error, match="CW-FEED-NO-CURSOR"):
            fresh.commit()


def test_a_feed_follows_one_tuple_key(db: Client, p: bytes) -> None:
    with db.follow(Span.only((p, 48))) as feed:
        for key in [(p, 48, None), (p, 49), (p, 48)]:
            db.put(key, 1)
        assert next_change(feed).key == pack((p, 48))
        with pytest.raises(cribwork.InvalidRequest, match="no cursor"):
            feed.commit()


def test_the_asynchronous_client_has_the_same_calls(shared: Cluster, p: bytes) -> None:
    async def drain(tx: AsyncTransaction, *, log: tuple[bytes]) -> tuple[object, ...]:
        return await tx.first(log), await tx.snapshot().count(log), await tx.delete_span(log), await tx.now() > 0

    async def main() -> None:
        async with AsyncClient(shared.endpoints, timeout=PATIENCE) as db:
            assert (await db.run(lambda tx: tx.expect(p, None).append((p,), "a"))).number == 1
            assert await db.run(drain, log=(p,)) == ((1, b"a"), 1, 1, True)
            await db.put(p, 1, ttl=600)
            assert [await db.get(p), await db.delete_span(p), await db.get(p)] == [b"1", 1, None]
            with pytest.raises(TypeError, match="async def"):
                await db.run(lambda tx: tx.delete_span(p).close())

    asyncio.run(main())


def test_a_node_for_tests_starts_and_leaves_nothing() -> None:
    with Node() as node, Client(node.endpoint) as db:
        assert db.run(lambda tx: tx.append("log", "")).number == 1
    assert not is_listening(node.endpoint)
    with pytest.raises(FileNotFoundError):
        node.log()
    with pytest.raises(cribwork.Error, match="--no-such-flag"):
        Node(flags=["--no-such-flag"])
    with pytest.raises(cribwork.Error, match="no program"):
        Node("/absent/cribwork")
