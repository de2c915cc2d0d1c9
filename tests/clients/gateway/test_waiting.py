"""What ends a wait of the Python client, and what does not."""

import asyncio
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import cribwork
import pytest
from cribwork import AsyncClient, AsyncTransaction, Client, Transaction
from cribwork.coordinator_pb2 import CommitRequest, CommitResponse, WaitRequest, WaitResponse

from gateway.drivers import OLDEST
from gateway.proxy import Call, Fail, Proxy
from gateway.relay import Relay
from harness.cluster import Cluster
from harness.process import Process
from harness.wait import PATIENCE, wait_for

# Well below the 120 s of a poll, whose end would hide a missed wake-up.
PROMPT_SECONDS = 40
MANY_WAITERS = 2500


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    """It does not join its threads, which wait until their client is closed."""
    executor = ThreadPoolExecutor()
    yield executor
    executor.shutdown(wait=False)


def present(tx: Transaction, key: bytes) -> bytes:
    return tx.get(key) or tx.wait()


def polls(proxy: Proxy) -> list[WaitRequest]:
    return [WaitRequest.FromString(call.request) for call in proxy.calls("Wait")]


def respond(**fields: Any) -> Callable[[Call], Iterator[bytes]]:
    return lambda _: iter([WaitResponse(**fields).SerializeToString()])


def test_the_example_of_an_order_a_shipment_and_a_lock(db: Client, pool: ThreadPoolExecutor) -> None:
    def order(tx: Transaction, user: str, item: str) -> None:
        tx.expect_at_least(("stock", item), 1).add(("stock", item), -1)
        tx.put(("session", user), item, ttl=3600)
        tx.append("orders", item)

    def ship(tx: Transaction) -> None:
        done = tx.get_int("shipped")
        number, item = tx.first(("orders",), after=done) or tx.wait()
        tx.put("shipped", number).put(("parcel", number), item)

    def lock(tx: Transaction, me: bytes, ttl: float) -> None:
        if tx.get("lock") not in (None, me):
            tx.wait()
        tx.put("lock", me, ttl=ttl)

    shipments = [pool.submit(db.run, ship) for _ in range(2)]
    for item in ("tea", "rye"):
        db.put(("stock", item), 1)
        db.run(order, "ada", item)
    assert [it.result(PROMPT_SECONDS) for it in shipments] == [None, None]
    assert db.snapshot().get_many([("parcel", 1), ("parcel", 2)]) == [b"tea", b"rye"]
    db.run(lock, b"first", 1)
    db.run(lock, b"second", 10, timeout=PROMPT_SECONDS)
    assert db.get("lock") == b"second"


def test_a_log_wakes_a_waiter_in_its_keyspace(shared: Cluster, proxy: Proxy, pool: ThreadPoolExecutor) -> None:
    shared.ask("keyspace", "create", "waiting")
    with Client(proxy.address, keyspace="waiting", timeout=PATIENCE) as db:
        waiter = pool.submit(db.run, lambda tx: tx.first(("log",)) or tx.wait())
        wait_for("the poll", lambda: polls(proxy))
        db.run(lambda tx: tx.append("log", "entry"))
        assert waiter.result(PROMPT_SECONDS) == (1, b"entry")


def test_polls_carry_the_newest_timestamp_and_count_wake_ups(proxied: Client, proxy: Proxy, p: bytes) -> None:
    def function(tx: Transaction) -> None:
        timestamps.append(tx.timestamp())
        if len(timestamps) < 3 and tx.get(p) is None and tx.first(p + b"/") is None:
            tx.put(p, "discarded").wait()

    timestamps: list[int] = []
    proxy.next["Wait"] += [respond(read_ts=1 << 62), respond(changed=True), respond(changed=True)]
    proxied.run(function)
    expected = [(timestamps[0], 0), (1 << 62, 0), (timestamps[1], 1)]
    assert [(poll.read_ts, poll.futile_runs) for poll in polls(proxy)] == expected
    for poll in polls(proxy):
        assert (poll.timeout_ms, list(poll.read_keys), poll.read_spans[0].start) == (120_000, [p], p + b"/")
    assert {call.peer for call in proxy.calls("Wait")}.isdisjoint(call.peer for call in proxy.calls("Read"))
    assert not proxy.calls("Commit")


def test_a_woken_function_that_loses_stands_back_before_it_takes_a_ticket(
    proxied: Client, proxy: Proxy, p: bytes
) -> None:
    times: list[float] = []

    def function(tx: Transaction) -> None:
        times.append(time.monotonic())
        tx.put(p, tx.get_int(p))
        if len(times) == 1:
            tx.wait()

    conflict = CommitResponse(conflict={"key": p, "ticket": {"first_read_ts": 1, "is_reserved": True}})
    proxy.next["Wait"].append(respond(changed=True))
    proxy.next["Commit"] += [lambda _: iter([conflict.SerializeToString()])] * 9
    proxy.next["Commit"].append(lambda _: iter([CommitResponse(committed={"commit_ts": 1}).SerializeToString()]))
    proxied.run(function)
    has_ticket = [CommitRequest.FromString(call.request).HasField("ticket") for call in proxy.calls("Commit")]
    assert has_ticket == [False] * 9 + [True]
    assert times[-1] - times[1] > 2


@pytest.mark.parametrize("caught", [Exception, BaseException])
def test_a_handler_cannot_turn_a_wait_into_a_commit(db: Client, p: bytes, caught: type[BaseException]) -> None:
    def function(tx: Transaction, reads: list[bytes]) -> None:
        tx.get_many(reads)
        with suppress(caught):
            tx.put(p, "early").wait()

    with pytest.raises(cribwork.DeadlineExceeded):
        db.run(function, [p], timeout=0.5)
    with pytest.raises(cribwork.InvalidRequest, match="has read nothing"):
        db.run(function, [])
    assert db.get(p) is None


def test_a_function_that_has_used_an_iterator_does_not_wait(db: Client, p: bytes) -> None:
    with pytest.raises(cribwork.InvalidRequest, match=r"it waits.*iterator"):
        db.run(lambda tx, keys: present(tx, next(keys)), iter([p]), timeout=PROMPT_SECONDS)


def test_a_timeout_of_the_call_ends_a_wait(proxied: Client, proxy: Proxy, p: bytes) -> None:
    begun = time.monotonic()
    with pytest.raises(cribwork.DeadlineExceeded, match=r"within 2 s.*nothing that it has read has changed"):
        proxied.run(present, p, timeout=2)
    assert 2 <= time.monotonic() - begun < PROMPT_SECONDS
    assert 0 < polls(proxy)[0].timeout_ms <= 2000


def test_silence_outlasts_the_timeout_of_the_client(shared: Cluster, db: Client, p: bytes) -> None:
    """The key expires after the time of an attempt, and after that of a ping."""
    runs: list[None] = []

    def absent(tx: Transaction) -> None:
        runs.append(None)
        if tx.get(p):
            tx.wait()
        tx.put(p, "mine")

    db.put(p, "taken", ttl=9)
    with Relay(shared.addresses[1]) as relay, Client(relay.address, timeout=4) as client:
        client.run(absent)
        assert (relay.connections, db.get(p)) == (2, b"mine")
    assert len(runs) >= 2


def test_a_wait_fails_if_no_node_responds(proxy: Proxy, p: bytes) -> None:
    proxy.always["Wait"] = Fail("UNAVAILABLE")
    with Client(proxy.address, timeout=2) as db, pytest.raises(cribwork.DeadlineExceeded, match="proxy has failed"):
        db.run(present, p)


def test_polls_that_end_at_once_are_paced(proxied: Client, proxy: Proxy, p: bytes) -> None:
    proxy.always["Wait"] = respond()
    with pytest.raises(cribwork.DeadlineExceeded):
        proxied.run(present, p, timeout=1)
    assert 2 <= len(polls(proxy)) <= 10


def test_refusals_are_final(proxied: Client, proxy: Proxy, p: bytes) -> None:
    proxy.next["Wait"] += [Fail("RESOURCE_EXHAUSTED", "CW-WAIT-LIMIT"), Fail("UNIMPLEMENTED")]
    with pytest.raises(cribwork.TooManyWaiters):
        proxied.run(present, p, timeout=PROMPT_SECONDS)
    with pytest.raises(cribwork.Unsupported, match="upgrade all nodes"):
        proxied.run(present, p, timeout=PROMPT_SECONDS)


def test_an_older_node_asks_for_an_upgrade(proxied: Client, proxy: Proxy, p: bytes) -> None:
    message = "invalid request: change 0 needs put, delete (true), add, min or max"
    proxy.next["Commit"].append(lambda call: call.fail("INVALID_ARGUMENT", "CW-CLIENT-INVALID", message))
    with pytest.raises(cribwork.Unsupported, match="upgrade all nodes"):
        proxied.put(p, 1, ttl=1)


def test_closing_the_client_ends_a_wait(proxied: Client, proxy: Proxy, pool: ThreadPoolExecutor, p: bytes) -> None:
    waiter = pool.submit(proxied.run, present, p)
    wait_for("the poll", lambda: polls(proxy))
    ended: list[None] = []
    proxy.calls("Wait")[0].on_end(lambda: ended.append(None))
    proxied.close()
    assert isinstance(waiter.exception(PROMPT_SECONDS), cribwork.Closed)
    wait_for("the poll to end", lambda: ended, timeout=PROMPT_SECONDS)


def test_a_task_may_wait_in_a_group_and_be_cancelled(proxy: Proxy, p: bytes) -> None:
    async def read(tx: AsyncTransaction) -> bytes:
        return await tx.get(p) or tx.wait()

    async def in_group(tx: AsyncTransaction) -> bytes:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(read(tx))
        return task.result()

    async def main() -> None:
        async with AsyncClient(proxy.address, timeout=PATIENCE) as db, asyncio.timeout(PROMPT_SECONDS):
            cancelled, kept = (asyncio.create_task(db.run(in_group)) for _ in range(2))
            await asyncio.to_thread(wait_for, "both polls", lambda: len(polls(proxy)) >= 2)
            cancelled.cancel()
            with pytest.raises(asyncio.CancelledError):
                await cancelled
            await db.put(p, "here")
            assert await kept == b"here"

    asyncio.run(main())


def test_thousands_of_waiters_block_neither_each_other_nor_other_calls(shared: Cluster, p: bytes) -> None:
    async def main() -> None:
        waiting: set[int] = set()

        async def function(tx: AsyncTransaction, number: int) -> None:
            if not any(await tx.get_many([(p, number), p])):
                waiting.add(number)
                tx.wait()

        async with AsyncClient(shared.addresses[1], timeout=PATIENCE) as db:
            tasks = {number: asyncio.create_task(db.run(function, number)) for number in range(MANY_WAITERS)}
            await asyncio.to_thread(wait_for, "all to wait", lambda: len(waiting) == MANY_WAITERS)
            async with asyncio.timeout(PROMPT_SECONDS):
                # On a shared connection, this one would be queued behind the others.
                last = asyncio.create_task(db.run(function, -1))
                await asyncio.to_thread(wait_for, "one more to wait", lambda: -1 in waiting)
                await db.put((p, -1), 1)
                await last
                assert not any(task.done() for task in tasks.values())
                await db.put(p, 1)
                await asyncio.gather(*tasks.values())

    asyncio.run(main())


WAITER = """
import os, signal, sys, threading, cribwork

def present(tx):
    value = tx.get(sys.argv[2])
    print("has read", flush=True)
    return value or tx.wait()

def fork():
    sys.stdin.read()
    if (child := os.fork()) == 0:
        db.put(sys.argv[2], "from the child")
        os._exit(0)
    os.waitpid(child, 0)

# A shell starts its background jobs with SIGINT ignored, and their children inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
db = cribwork.Client(sys.argv[1], timeout=60)
if "fork" in sys.argv:
    threading.Thread(target=fork).start()
try:
    print(db.run(present).decode())
except KeyboardInterrupt:
    print("interrupted")
"""

with_each_version = pytest.mark.parametrize("versions", [{}, OLDEST], ids=["newest", "oldest"])


def waiter(endpoints: str, key: bytes, directory: Path, versions: dict[str, str], *flags: str) -> Process:
    return Process([sys.executable, "-c", WAITER, endpoints, key.decode(), *flags], directory / "waiter.log", versions)


def test_ctrl_c_ends_a_wait(proxy: Proxy, p: bytes, tmp_path: Path) -> None:
    with waiter(proxy.address, p, tmp_path, {}) as process:
        wait_for("the poll", lambda: polls(proxy))
        process.send(signal.SIGINT)
        assert process.finish() == "has read\ninterrupted\n"


@with_each_version
def test_a_wait_goes_on_after_a_fork(proxy: Proxy, p: bytes, tmp_path: Path, versions: dict[str, str]) -> None:
    with waiter(proxy.address, p, tmp_path, versions, "fork") as process:
        wait_for("the poll", lambda: polls(proxy))
        assert process.finish().endswith("has read\nfrom the child\n")


@with_each_version
def test_a_wait_leaves_a_frozen_node(
    shared: Cluster, db: Client, p: bytes, tmp_path: Path, versions: dict[str, str]
) -> None:
    with Relay(shared.addresses[1]) as one, Relay(shared.addresses[2]) as two:
        with waiter(f"{one.address},{two.address}", p, tmp_path, versions) as process:
            wait_for("the connection for polls", lambda: max(one.connections, two.connections) == 2)
            frozen = max(one, two, key=lambda relay: relay.connections)
            opened_at = time.monotonic()
            wait_for("a ping during the poll", lambda: frozen.used_at > opened_at + 1, timeout=PROMPT_SECONDS)
            frozen.is_open.clear()
            db.put(p, "here")
            begun = time.monotonic()
            assert process.finish().endswith("here\n")
        print(f"left after {(seconds := time.monotonic() - begun):.1f} s")
        assert seconds < PROMPT_SECONDS


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_wait_outlasts_its_node(cluster: Cluster, pool: ThreadPoolExecutor, number: signal.Signals) -> None:
    with (
        Relay(cluster.addresses[1]) as relay,
        Client(relay.address, timeout=PATIENCE) as waiting,
        Client(cluster.addresses[2], timeout=PATIENCE) as db,
    ):
        result = pool.submit(waiting.run, present, b"key")
        wait_for("the connection for polls", lambda: relay.connections == 2)
        cluster.stop(1, number)
        db.put("key", "here")
        cluster.start(1)
        assert result.result(PROMPT_SECONDS) == b"here"
