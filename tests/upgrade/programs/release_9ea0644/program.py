"""Uses every public call of the Python client of 9ea0644. Later clients must run it as it is.

Usage: program.py blocking|asyncio ENDPOINTS CERTS NAME

NAME is an empty keyspace, and no key outside it starts with NAME/. CERTS has the users root and reader.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import TypeVar
from uuid import UUID

import cribwork
from cribwork import (
    Applied,
    AsyncClient,
    AsyncTransaction,
    Change,
    Checkpoint,
    Client,
    KeyState,
    OneShot,
    Position,
    Row,
    Span,
    Tls,
    Transaction,
    errors,
    keys,
)

T = TypeVar("T")
Raised = TypeVar("Raised", bound=Exception)

MODE, ENDPOINTS, CERTS, NAME = sys.argv[1:]
TIMEOUT = 120.0
PREFIX = f"{NAME}/".encode()
A, B, C, D, E, TEXT = (PREFIX + name for name in (b"a", b"b", b"c", b"d", b"e", b"text"))
ABSENT, COUNT, HIGH, LOW, RECEIPT = (PREFIX + name for name in (b"absent", b"count", b"high", b"low", b"receipt"))
# The rows after the first transaction, and after the second.
FIRST = [Row(A, b"100"), Row(B, b"0"), Row(C, b"\x00\xff"), Row(D, b""), Row(TEXT, "é".encode())]
SECOND = [Row(A, b"70"), Row(B, b"30"), Row(D, b""), Row(E, b"5"), Row(TEXT, "é".encode())]


def same(found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"found {found!r}, expected {expected!r}")


@contextmanager
def raises(kind: type[Raised], code: str | None = None) -> Iterator[list[Raised]]:
    """Require an exception, and put it into the list."""
    caught: list[Raised] = []
    try:
        yield caught
    except kind as error:
        caught.append(error)
        same(getattr(error, "code", None), code)
    else:
        raise AssertionError(f"no {kind.__name__} was raised")


def use_keys() -> None:
    elements: tuple[keys.Element, ...] = (None, b"\x00", "é", (1, None), -1, 256, 1.5, True, UUID(int=1))
    packed = bytes.fromhex(f"00 0100ff00 02c3a900 05150100ff00 13fe 160100 21bff8000000000000 27 30{1:032x}")
    same((cribwork.pack(elements), keys.pack(elements), keys.to_bytes(elements)), (packed,) * 3)
    same((cribwork.unpack(packed), keys.unpack(packed)), (elements,) * 2)
    with raises(ValueError):
        cribwork.unpack(b"\x02unfinished")
    same((keys.to_bytes("é"), keys.to_bytes(b"\xff")), (b"\xc3\xa9", b"\xff"))
    same(keys.bounds("ab"), (b"ab", b"ac"))
    same(keys.bounds(("a",)), (b"\x02a\x00\x00", b"\x02a\x00\xff"))
    same(keys.bounds(Span(start="a", end=b"c")), (b"a", b"c"))
    same((Span().start, Span().end, {Span("a", "b")}), (b"", b"", {keys.Span("a", "b")}))


def use_values() -> None:
    position = Position.parse("9@7/8/6b")
    same((position.timestamp, position.cluster, position.start_ts, position.key), (9, 7, 8, b"k"))
    same((str(position), str(Position(9)), {Position.parse("9")}), ("9@7/8/6b", "9@0", {Position(9)}))
    with raises(ValueError):
        Position.parse("tomorrow")
    same((FIRST[0].key, FIRST[0].value, FIRST[0]), (A, b"100", (A, b"100")))
    same((int(KeyState(A, b"-3", 1)), int(KeyState(A, None, 0))), (-3, 0))
    error = errors.Error("message", code="CW-CODE", hint="hint")
    same((error.message, error.code, error.hint), ("message", "CW-CODE", "hint"))
    same(str(error), "message (CW-CODE); hint: hint")
    same(errors.OutcomeUnknown("lost").code, "CW-CLIENT-UNKNOWN")


def tls_of(user: str) -> Tls:
    tls = Tls.from_directory(CERTS, user, server_name="127.0.0.1")
    ca, cert, key = (Path(CERTS, name) for name in ("ca.crt", f"user.{user}.crt", f"user.{user}.key"))
    same(tls, Tls(ca, cert, key, "127.0.0.1"))
    same(tls.read(), [ca.read_bytes(), key.read_bytes(), cert.read_bytes()])
    return tls


def fill(tx: Transaction | AsyncTransaction) -> None:
    tx.put(A, 100).put(B.decode(), "0").put(C, b"\x00\xff").put(D, b"").put(TEXT, "é")


def change(tx: Transaction | AsyncTransaction, amount: int) -> None:
    tx.add(A, -amount).add(B, amount).delete(C).put(E, 1).max(E, 9).min(E, 5)


def visit() -> OneShot:
    one_shot = OneShot(receipt=RECEIPT).expect(A, 70).expect(ABSENT, None).expect_at_least(B, 30).expect_at_most(B, 30)
    return one_shot.add(COUNT, 2).min(LOW, -4).max(HIGH, 4).put(C, "again").delete(D).get(D).get(A)


def check_visits(first: Applied, second: Applied) -> None:
    same((first.repeated, second.repeated, second.commit_ts), (False, True, first.commit_ts))
    # The release returns no keys for a repeat. A later client may return those of the first call.
    if second.keys:
        same(second.keys, first.keys)
    values = {key: state.value for key, state in first.keys.items()}
    same(values, {A: b"70", COUNT: b"2", D: None, HIGH: b"4", LOW: b"-4"})
    same((first[COUNT.decode()], first[D]), (KeyState(COUNT, b"2", first.commit_ts), KeyState(D, None, 0)))


def check_unmet(error: cribwork.ConditionFailed, version: int) -> None:
    same((error.index, error.key, error.found), (1, COUNT, KeyState(COUNT, b"3", version)))


def check_changes(changes: list[Change], commit_ts: int | None) -> None:
    """They are those of the second transaction."""
    found = [(it.key, it.value, it.last) for it in changes]
    same(found, [(A, b"70", False), (B, b"30", False), (C, None, False), (E, b"5", True)])
    same({(it.commit_ts, 0 < it.start_ts < it.commit_ts) for it in changes}, {(commit_ts, True)})


# Each fails, and changes nothing.
REFUSED: list[tuple[OneShot, type[errors.Error], str]] = [
    (OneShot().add(TEXT, 1), errors.NotInteger, "CW-ONESHOT-NOT-INTEGER"),
    (OneShot().add(A, 2**63 - 1), errors.Overflow, "CW-ONESHOT-OVERFLOW"),
    (OneShot(), errors.InvalidRequest, "CW-CLIENT-INVALID"),
]


def blocking_transactions(db: Client) -> tuple[int, int | None]:
    """Return a timestamp between the two transactions, and the commit timestamp of the second."""
    db.run(fill)
    before = db.snapshot().timestamp()

    def transfer(tx: Transaction, amount: int) -> Transaction:
        same((tx.get(C), tx.get_int(A), tx.commit_ts), (b"\x00\xff", 100, None))
        change(tx, amount)
        same(tx.get_many([A, C, E]), [b"70", None, b"5"])
        same(list(tx.scan(PREFIX)), SECOND)
        same(list(tx.scan(Span(A, TEXT), limit=2, reverse=True, keys_only=True)), [(E, b""), (D, b"")])
        return tx

    commit_ts = db.run(transfer, 30, timeout=TIMEOUT).commit_ts
    old, new = db.snapshot(before, timeout=TIMEOUT), db.snapshot(commit_ts)
    same((list(old.scan(PREFIX)), old.timestamp(), list(new.scan(PREFIX))), (FIRST, before, SECOND))
    same((new.get(D), new.get(C), new.get_int(B), new.get_int(C)), (b"", None, 30, 0))
    same(new.get_many([B, ABSENT, A]), [b"30", None, b"70"])
    same(list(new.scan(Span(A, TEXT), limit=2, reverse=True, keys_only=True)), [(E, b""), (D, b"")])
    return before, commit_ts


def blocking_feeds(db: Client, before: int, commit_ts: int | None) -> None:
    with db.follow(PREFIX, after=before, timeout=TIMEOUT) as feed:
        changes = list(islice((it for it in feed if isinstance(it, Change)), 2))
        stored = str(feed.position)
    feed = db.follow(Span(A, C), Span(C, TEXT), after=Position.parse(stored))
    while not isinstance(event := feed.next(), Checkpoint) or len(changes) < 4:
        changes += [event] if isinstance(event, Change) else []
    check_changes(changes, commit_ts)
    same(event.timestamp, feed.position.timestamp)
    foreign = replace(feed.position, cluster=feed.position.cluster ^ 1)
    feed.close()
    same(list(feed), [])
    with raises(errors.Closed, "CW-CLIENT-FINISHED"):
        feed.next()
    with raises(errors.HistoryDestroyed, "CW-FEED-HISTORY-DESTROYED"), db.follow(PREFIX, after=foreign) as feed:
        feed.next()


def blocking_one_shots(db: Client) -> None:
    first = db.apply(visit(), timeout=TIMEOUT)
    check_visits(first, db.apply(visit()))
    once = OneShot().expect(A, "70").expect_version(COUNT, first[COUNT].version).add(COUNT, 1)
    version = db.apply(once).commit_ts
    with raises(cribwork.ConditionFailed, "") as caught:
        db.apply(once)
    check_unmet(caught[0], version)
    for one_shot, kind, code in REFUSED:
        with raises(kind, code):
            db.apply(one_shot)


def blocking_failures(db: Client) -> None:
    seen = []

    def double(tx: Transaction) -> None:
        seen.append(tx.get_int(A))
        if len(seen) == 1:
            db.apply(OneShot().add(A, 1))
        tx.put(A, 2 * seen[-1])

    def give_up(tx: Transaction) -> None:
        tx.put(A, 0)
        raise LookupError

    db.run(double)
    with raises(LookupError):
        db.run(give_up)
    same((seen, db.snapshot().get_int(A)), ([70, 71], 142))
    with raises(errors.NotInteger, "CW-ONESHOT-NOT-INTEGER"):
        db.snapshot().get_int(TEXT)
    with raises(errors.DeadlineExceeded, "CW-CLIENT-TIMEOUT"):
        db.snapshot(timeout=1e-6).get(A)


def blocking_connections() -> None:
    with Client(ENDPOINTS.split(","), keyspace=NAME, timeout=TIMEOUT) as db, db.follow() as feed:
        db.run(lambda tx: tx.put(("room", 9), "taken"))
        rows = [(cribwork.pack(("room", 9)), b"taken")]
        same((list(db.snapshot().scan()), list(db.snapshot().scan(("room",)))), (rows, rows))
        same(next((it.key, it.value) for it in feed if isinstance(it, Change)), rows[0])
        with raises(errors.TooOld, "CW-TXN-TOO-OLD"):
            db.snapshot(1).get(A)
    with raises(errors.Closed, "CW-CLIENT-FINISHED"):
        db.snapshot().get(A)
    db = Client(ENDPOINTS, keyspace="absent", tls=tls_of("root"), timeout=TIMEOUT)
    with raises(errors.KeyspaceNotFound, "CW-KEYSPACE-NOT-FOUND"):
        db.snapshot().get(A)
    db.close()
    with Client(ENDPOINTS, tls=tls_of("reader"), timeout=TIMEOUT) as db:
        same(db.snapshot().get("public/absent"), None)
        with raises(errors.Denied, "CW-AUTH-DENIED"):
            db.snapshot().get(A)


def blocking() -> None:
    with Client(ENDPOINTS, timeout=TIMEOUT) as db:
        blocking_feeds(db, *blocking_transactions(db))
        blocking_one_shots(db)
        blocking_failures(db)
    blocking_connections()


async def listed(items: AsyncIterator[T]) -> list[T]:
    return [item async for item in items]


async def async_transactions(db: AsyncClient) -> tuple[int, int | None]:
    async def first(tx: AsyncTransaction) -> None:
        fill(tx)

    async def transfer(tx: AsyncTransaction, amount: int) -> AsyncTransaction:
        same((await asyncio.gather(tx.get(C), tx.get_int(A)), tx.commit_ts), ([b"\x00\xff", 100], None))
        change(tx, amount)
        same(await tx.get_many([A, C, E]), [b"70", None, b"5"])
        same(await listed(tx.scan(PREFIX)), SECOND)
        same(await listed(tx.scan(Span(A, TEXT), limit=2, reverse=True, keys_only=True)), [(E, b""), (D, b"")])
        return tx

    await db.run(first)
    before = await db.snapshot().timestamp()
    commit_ts = (await db.run(transfer, 30, timeout=TIMEOUT)).commit_ts
    old, new = db.snapshot(before, timeout=TIMEOUT), db.snapshot(commit_ts)
    same((await listed(old.scan(PREFIX)), await old.timestamp()), (FIRST, before))
    same(await listed(new.scan(PREFIX)), SECOND)
    same((await new.get(D), await new.get(C), await new.get_int(B), await new.get_int(C)), (b"", None, 30, 0))
    same(await new.get_many([B, ABSENT, A]), [b"30", None, b"70"])
    same(await listed(new.scan(Span(A, TEXT), limit=2, reverse=True, keys_only=True)), [(E, b""), (D, b"")])
    return before, commit_ts


async def async_feeds(db: AsyncClient, before: int, commit_ts: int | None) -> None:
    changes: list[Change] = []
    async with await db.follow(PREFIX, after=before, timeout=TIMEOUT) as feed:
        async for event in feed:
            changes += [event] if isinstance(event, Change) else []
            if len(changes) == 2:
                break
        stored = str(feed.position)
    feed = await db.follow(Span(A, C), Span(C, TEXT), after=Position.parse(stored))
    while not isinstance(event := await feed.next(), Checkpoint) or len(changes) < 4:
        changes += [event] if isinstance(event, Change) else []
    check_changes(changes, commit_ts)
    same(event.timestamp, feed.position.timestamp)
    foreign = replace(feed.position, cluster=feed.position.cluster ^ 1)
    await feed.close()
    same(await listed(feed), [])
    with raises(errors.Closed, "CW-CLIENT-FINISHED"):
        await feed.next()
    with raises(errors.HistoryDestroyed, "CW-FEED-HISTORY-DESTROYED"):
        async with await db.follow(PREFIX, after=foreign) as feed:
            await feed.next()


async def async_one_shots(db: AsyncClient) -> None:
    first = await db.apply(visit(), timeout=TIMEOUT)
    check_visits(first, await db.apply(visit()))
    once = OneShot().expect(A, "70").expect_version(COUNT, first[COUNT].version).add(COUNT, 1)
    version = (await db.apply(once)).commit_ts
    with raises(cribwork.ConditionFailed, "") as caught:
        await db.apply(once)
    check_unmet(caught[0], version)
    for one_shot, kind, code in REFUSED:
        with raises(kind, code):
            await db.apply(one_shot)


async def async_failures(db: AsyncClient) -> None:
    seen = []

    async def double(tx: AsyncTransaction) -> None:
        seen.append(await tx.get_int(A))
        if len(seen) == 1:
            await db.apply(OneShot().add(A, 1))
        tx.put(A, 2 * seen[-1])

    async def give_up(tx: AsyncTransaction) -> None:
        tx.put(A, 0)
        raise LookupError

    await db.run(double)
    with raises(LookupError):
        await db.run(give_up)
    same((seen, await db.snapshot().get_int(A)), ([70, 71], 142))
    with raises(errors.DeadlineExceeded, "CW-CLIENT-TIMEOUT"):
        await db.snapshot(timeout=1e-6).get(A)


async def async_connections() -> None:
    async with AsyncClient(ENDPOINTS.split(","), keyspace=NAME, timeout=TIMEOUT) as db, await db.follow() as feed:
        await db.apply(OneShot().put(("room", 9), "taken"))
        rows = [(cribwork.pack(("room", 9)), b"taken")]
        same(await listed(db.snapshot().scan()), rows)
        while not isinstance(event := await feed.next(), Change):
            pass
        same((event.key, event.value), rows[0])
    db = AsyncClient(ENDPOINTS, tls=tls_of("reader"), timeout=TIMEOUT)
    same(await db.snapshot().get("public/absent"), None)
    with raises(errors.Denied, "CW-AUTH-DENIED"):
        await db.snapshot().get(A)
    await db.close()
    with raises(errors.Closed, "CW-CLIENT-FINISHED"):
        await db.snapshot().get(A)


async def with_asyncio() -> None:
    async with AsyncClient(ENDPOINTS, timeout=TIMEOUT) as db:
        await async_feeds(db, *await async_transactions(db))
        await async_one_shots(db)
        await async_failures(db)
    await async_connections()


if __name__ == "__main__":
    use_keys()
    use_values()
    if MODE == "blocking":
        blocking()
    else:
        asyncio.run(with_asyncio())
    print("all parts have passed")
