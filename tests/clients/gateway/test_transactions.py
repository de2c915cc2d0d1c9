"""Transactions, snapshots and one-shot calls of the blocking client."""

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Any

import cribwork
import pytest
from cribwork import Client, KeyState, OneShot, Row, Span, Transaction

from gateway.proxy import Proxy
from harness.cluster import Cluster

MIB = 1 << 20


def put_all(db: Client, rows: dict[bytes, bytes]) -> None:
    db.run(lambda tx: [tx.put(key, value) for key, value in rows.items()])


def random_step(tx: Transaction, model: dict[bytes, bytes], keys: list[bytes], choices: random.Random) -> None:
    key, number = choices.choice(keys), choices.randint(-9, 9)
    old = int(model[key]) if key in model else None
    match choices.choice(["put", "delete", "delete", "add", "min", "max", "get", "scan", "scan"]):
        case "put":
            tx.put(key, number)
            model[key] = b"%d" % number
        case "delete":
            tx.delete(key)
            model.pop(key, None)
        case "add":
            tx.add(key, number)
            model[key] = b"%d" % ((old or 0) + number)
        case "min":
            tx.min(key, number)
            model[key] = b"%d" % (number if old is None else min(old, number))
        case "max":
            tx.max(key, number)
            model[key] = b"%d" % (number if old is None else max(old, number))
        case "get":
            wanted = choices.choices(keys, k=3)
            assert tx.get_many(wanted) == [model.get(it) for it in wanted]
        case _:
            end, limit = choices.choice(keys), choices.choice([None, None, 0, 1, 2, 5])
            start, end = sorted([key, end]) if choices.random() < 0.9 else (key, end)
            reverse, keys_only = choices.random() < 0.5, choices.random() < 0.2
            rows = sorted(((k, b"" if keys_only else v) for k, v in model.items() if start <= k < end), reverse=reverse)
            assert list(tx.scan(Span(start, end), limit=limit, reverse=reverse, keys_only=keys_only)) == rows[:limit]


def test_a_transaction_reads_its_own_changes_as_a_model_does(db: Client, shared: Cluster, p: bytes) -> None:
    keys = [p + tail for tail in (b"", b"\x00", b"a", b"a\x00", b"a\xff", b"b", b"c", b"d", b"e", b"\xff", b"\xff\xff")]
    shared.split(p + b"a\x00", p + b"d")

    def change(tx: Transaction, model: dict[bytes, bytes], seed: int) -> dict[bytes, bytes]:
        model, choices = dict(model), random.Random(seed)
        for _ in range(20):
            random_step(tx, model, keys, choices)
        return model

    stored: dict[bytes, bytes] = {}
    for seed in range(40):
        stored = db.run(change, stored, seed)
        assert list(db.snapshot().scan(p)) == sorted(stored.items())


Read = Callable[[Transaction, bytes], object]
# The rows are b, d and f. A case has a read, the key that another transaction then writes, and whether they conflict.
CONFLICTS: dict[str, tuple[Read, bytes, bool]] = {
    "a key": (lambda tx, p: tx.get(p + b"b"), b"b", True),
    "an absent key": (lambda tx, p: tx.get(p + b"a"), b"a", True),
    "another key": (lambda tx, p: tx.get(p + b"b"), b"d", False),
    "a phantom": (lambda tx, p: list(tx.scan(p)), b"c", True),
    "a phantom after the last row": (lambda tx, p: list(tx.scan(p, limit=4)), b"g", True),
    "a phantom in an empty span": (lambda tx, p: list(tx.scan(p + b"c")), b"c1", True),
    "the last row of a limit": (lambda tx, p: list(tx.scan(p, limit=2)), b"d", True),
    "past a limit": (lambda tx, p: list(tx.scan(p, limit=2)), b"d\x00", False),
    "the last row in reverse": (lambda tx, p: list(tx.scan(p, limit=2, reverse=True)), b"d", True),
    "past a limit in reverse": (lambda tx, p: list(tx.scan(p, limit=2, reverse=True)), b"c", False),
    "before a break": (lambda tx, p: next(tx.scan(p)), b"a", True),
    "after a break": (lambda tx, p: next(tx.scan(p)), b"c", False),
    "a blind put": (lambda tx, p: tx.put(p + b"b", 5).get(p + b"b"), b"b", False),
    "a blind add": (lambda tx, p: tx.add(p + b"b", 5).get(p + b"d"), b"b", False),
    "an add that is read": (lambda tx, p: tx.add(p + b"b", 5).get(p + b"b"), b"b", True),
}


@pytest.mark.parametrize("name", CONFLICTS)
def test_only_what_was_read_conflicts(db: Client, p: bytes, name: str) -> None:
    read, written, conflicts = CONFLICTS[name]
    put_all(db, {p + key: b"1" for key in (b"b", b"d", b"f")})
    runs: list[Transaction] = []

    def function(tx: Transaction) -> None:
        read(tx, p)
        if not runs:
            put_all(db, {p + written: b"2"})
        runs.append(tx.add(b"runs/" + p, 1))

    db.run(function)
    assert [tx.commit_ts is not None for tx in runs] == ([False, True] if conflicts else [True])
    assert db.snapshot().get_int(b"runs/" + p) == 1


def test_threads_share_a_client(db: Client, p: bytes) -> None:
    def increment(tx: Transaction) -> int:
        tx.put(p, number := tx.get_int(p) + 1)
        return number

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: db.run(increment), range(40))) == list(range(1, 41))


def test_only_the_necessary_calls_are_made(proxied: Client, proxy: Proxy, p: bytes) -> None:
    proxied.run(lambda tx: None)
    assert proxy.methods() == []
    proxied.run(lambda tx: tx.put(p, "").get(p))
    assert proxy.methods() == ["Read", "Commit"]
    assert proxied.run(lambda tx: tx.get_many([p, p + b"absent"])) == [b"", None]
    assert proxy.methods() == ["Read", "Commit", "Read"]


def test_an_exception_changes_nothing(db: Client, p: bytes) -> None:
    with pytest.raises(ZeroDivisionError):
        db.run(lambda tx: 1 / tx.put(p, 0).get_int(p))
    assert db.snapshot().get(p) is None


def test_misuse_is_reported(db: Client, p: bytes) -> None:
    async def asynchronous(tx: Transaction) -> None:
        tx.put(p, 1)

    with pytest.raises(TypeError, match="use AsyncClient"):
        _ = db.run(asynchronous)
    ended = db.run(lambda tx: tx)
    for late in (lambda: ended.put(p, 1), lambda: ended.get(p), lambda: list(ended.scan(p))):
        with pytest.raises(cribwork.Closed, match="has ended"):
            late()
    db.close()
    with pytest.raises(cribwork.Closed, match="client is closed"):
        db.snapshot().get(p)


def test_a_snapshot_stays_at_its_timestamp(db: Client, p: bytes) -> None:
    first = db.run(lambda tx: tx.put(p, "first")).commit_ts
    snapshot = db.snapshot()
    before = snapshot.timestamp()
    db.run(lambda tx: tx.put(p, "second"))
    assert [it.get(p) for it in (snapshot, db.snapshot(first), db.snapshot())] == [b"first", b"first", b"second"]
    assert snapshot.timestamp() == before
    with pytest.raises(cribwork.InvalidRequest):
        db.snapshot(before + (3_600_000 << 18)).get(p)


def test_tuple_keys_sort_by_their_elements(db: Client, p: bytes) -> None:
    db.run(lambda tx: [tx.put((p, "score", n), n) for n in (300, -2, 7)] + [tx.put((p, "scores"), 0)])
    rows = db.snapshot().scan((p, "score"))
    assert [(cribwork.unpack(key)[2], value) for key, value in rows] == [(-2, b"-2"), (7, b"7"), (300, b"300")]


def test_large_reads_come_in_pages(db: Client, proxied: Client, proxy: Proxy, p: bytes) -> None:
    rows = [Row(p + b"%02d" % n, random.randbytes(200_000)) for n in range(20)]
    put_all(db, dict(rows))
    snapshot = proxied.snapshot()
    assert list(islice(snapshot.scan(p), 2)) == rows[:2]
    assert len(proxy.methods()) == 1
    put_all(db, {p + b"19": b"later"})
    assert list(snapshot.scan(p)) == rows
    assert len(proxy.methods()) > 3
    assert list(snapshot.scan(p, limit=13, reverse=True)) == rows[::-1][:13]
    assert snapshot.get_many(key for key, _ in rows) == [value for _, value in rows]
    assert snapshot.get_many([p + b"none%d" % n for n in range(10_001)] + [rows[0].key])[-2:] == [None, rows[0].value]


PAST_A_LIMIT: dict[str, tuple[Read, str]] = {
    "changes": (lambda tx, p: [tx.put(p + b"%d" % n, "") for n in range(10_000)], "10,?000"),
    "very many changes": (lambda tx, p: [tx.add(b"k", 1) for _ in range(500_000)], r"\d"),
    "reads": (lambda tx, p: tx.get_many(p + b"%d" % n for n in range(10_001)), "10,?000"),
    "one value": (lambda tx, p: tx.put(p + b"large", bytes(6 * MIB + 1)), "6 ?MiB|6291456"),
    "all values": (lambda tx, p: [tx.put(p + b"%d" % n, bytes(MIB // 2)) for n in range(17)], "8 ?MiB|8388608"),
    "a message": (lambda tx, p: [tx.put(p + b"%d" % n, bytes(MIB // 2)) for n in range(40)], "8 MiB"),
    "an empty key": (lambda tx, p: tx.put("", 1), "key|length"),
}


@pytest.mark.parametrize("name", PAST_A_LIMIT)
def test_a_transaction_past_a_limit_changes_nothing(db: Client, p: bytes, name: str) -> None:
    exceed, limit = PAST_A_LIMIT[name]
    with pytest.raises(cribwork.InvalidRequest, match=limit):
        db.run(lambda tx: exceed(tx.put(p, 1), p), timeout=30)
    assert list(db.snapshot().scan(p)) == []


def test_a_transaction_at_the_limits_commits(db: Client, p: bytes) -> None:
    keys = [p + b"%05d" % n for n in range(10_000)]
    db.run(lambda tx: (tx.get_many(keys), [tx.put(key, "") for key in keys]))
    assert [key for key, _ in db.snapshot().scan(p, keys_only=True)] == keys
    db.run(lambda tx: tx.put(p, bytes(6 * MIB)))
    assert db.snapshot().get(p) == bytes(6 * MIB)


@pytest.mark.parametrize(
    "value", [b"+7", b"-007", b"", b" 7", b"7\n", b"1_0", b"7.0", b"%d" % 2**63, b"%d" % (2**63 - 1)]
)
def test_the_client_computes_as_a_node_does(db: Client, p: bytes, value: bytes) -> None:
    def outcome(compute: Callable[[], int]) -> Any:
        put_all(db, {p: value})
        try:
            return compute()
        except (cribwork.NotInteger, cribwork.Overflow) as error:
            assert db.snapshot().get(p) == value
            return type(error)

    in_client = outcome(lambda: db.run(lambda tx: tx.add(p, 1).get_int(p)))
    assert outcome(lambda: db.snapshot(db.run(lambda tx: tx.add(p, 1)).commit_ts).get_int(p)) == in_client
    assert outcome(lambda: int(db.apply(OneShot().add(p, 1))[p])) == in_client


def test_one_shot_calls(db: Client, p: bytes) -> None:
    a, b, c = p + b"a", p + b"b", p + b"c"
    first = db.apply(OneShot().expect(a, None).put(a, 100).max(b, 5).min(b, 3).get(c))
    assert first.keys == {b: KeyState(b, b"3", first.commit_ts), c: KeyState(c, None, 0)}
    transfer = OneShot().expect_at_most(b, 99).expect_at_least(a, 70).add(a, -70).add(b, 70)
    second = db.apply(transfer)
    assert (int(second[a]), int(second[b]), second.repeated) == (30, 73, False)
    with pytest.raises(cribwork.ConditionFailed) as failed:
        db.apply(transfer)
    assert (failed.value.index, failed.value.key, failed.value.found) == (1, a, second[a])
    with pytest.raises(cribwork.ConditionFailed):
        db.apply(OneShot().expect_version(b, first.commit_ts).delete(b))
    db.apply(OneShot().expect_version(b, second.commit_ts).expect(a, 30).delete(b))
    assert list(db.snapshot().scan(p)) == [(a, b"30")]
    with pytest.raises(cribwork.InvalidRequest):
        db.apply(OneShot())
