"""Programs that use the Python client within other libraries. Each fails if the client does.

hosts.py PROGRAM ENDPOINT KEY
"""

import sys

if sys.argv[1] == "gevent_greenlets":
    from gevent import monkey

    monkey.patch_all()

import asyncio
import atexit
import ctypes
import gc
import multiprocessing
import os
import signal
import socket
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from cribwork import AsyncClient, Change, Client, Error, Feed, OneShot

from harness.wait import PATIENCE, wait_for

PROGRAM, NODE, KEY = sys.argv[1:]
VISIT = OneShot().add(KEY, 1)
WORKERS = 3
# More than gevent has threads by default.
FEEDS = 12
# The signals arrive at all stages of a call.
SIGNALS, SIGNAL_STEP_SECONDS = 200, 5e-6


def silent_endpoint() -> tuple[socket.socket, str]:
    listener = socket.create_server(("127.0.0.1", 0))
    return listener, f"127.0.0.1:{listener.getsockname()[1]}"


def values_until(feed: Feed, last: int) -> list[int]:
    values: list[int] = []
    while last not in values:
        if isinstance(event := feed.next(), Change):
            values.append(int(event.value or b""))
    return values


def anyio_scopes() -> None:
    import anyio

    listener, silent = silent_endpoint()
    db, stuck = AsyncClient(NODE, timeout=PATIENCE), AsyncClient(silent)

    async def main(expected: int) -> None:
        for call in (partial(stuck.snapshot().get, KEY), partial(stuck.apply, VISIT), stuck.follow):
            with anyio.move_on_after(0.05) as scope:
                await call()
            assert scope.cancelled_caught
        async with await db.follow(KEY) as feed:
            assert int((await db.apply(VISIT))[KEY]) == expected
            assert await anext(it.value async for it in feed if isinstance(it, Change)) == b"%d" % expected

    with listener:
        anyio.run(main, 1, backend="asyncio")
        anyio.run(main, 2, backend="trio")


def several_event_loops() -> None:
    db = AsyncClient(NODE, timeout=PATIENCE)
    feed = asyncio.run(db.follow(KEY))
    with ThreadPoolExecutor(WORKERS) as pool:
        assert sorted(pool.map(lambda _: int(asyncio.run(db.apply(VISIT))[KEY]), range(9))) == list(range(1, 10))
    values: list[bytes | None] = []
    while b"9" not in values:
        values += [event.value] if isinstance(event := asyncio.run(feed.next()), Change) else []
    assert len(values) == 9
    asyncio.run(db.close())


def scans_across_event_loops() -> None:
    async def take(call: Callable[[], object]) -> object:
        return call()

    db = Client(NODE, timeout=PATIENCE)
    db.run(lambda tx: tx.put(KEY + "a", 1).put(KEY + "b", 2))
    rows = db.snapshot().scan(KEY)
    assert [asyncio.run(take(lambda: next(rows).value)) for _ in range(2)] == [b"1", b"2"]
    later = AsyncClient(NODE, timeout=PATIENCE).snapshot().scan(KEY)

    async def following() -> bytes:
        return (await anext(later)).value

    assert [asyncio.run(following()) for _ in range(2)] == [b"1", b"2"]


def gevent_greenlets() -> None:
    import gevent

    db = Client(NODE, timeout=PATIENCE)
    consumers = [gevent.spawn(values_until, db.follow(KEY), 20) for _ in range(FEEDS)]
    listener, silent = silent_endpoint()
    # Only another greenlet can end this wait early.
    with listener, gevent.Timeout(0.05, False):
        Client(silent, timeout=1).snapshot().get(KEY)
        raise AssertionError("a silent endpoint has responded")
    writers = [gevent.spawn(db.apply, VISIT) for _ in range(20)]
    gevent.joinall(writers + consumers, raise_error=True)
    assert [it.value for it in consumers] == [list(range(1, 21))] * FEEDS


def forked_workers() -> None:
    """While the parent forks, its threads make calls that cannot be repeated, and follow a feed."""
    db, asynchronous = Client(NODE, timeout=PATIENCE), AsyncClient(NODE, timeout=PATIENCE)
    inherited = db.follow(KEY)
    has_forked = threading.Event()

    def write() -> int:
        count = 0
        while not has_forked.is_set():
            db.apply(OneShot().add("parent/" + KEY, 1))
            asyncio.run(asynchronous.apply(OneShot().add("parent/" + KEY, 1)))
            count += 2
        return count

    def work() -> None:
        db.apply(VISIT)
        Client(NODE, timeout=PATIENCE).apply(VISIT)
        asyncio.run(asynchronous.apply(VISIT))
        assert values_until(inherited, 3) == [1, 2, 3]

    with ThreadPoolExecutor() as pool:
        consumer = pool.submit(values_until, db.follow(KEY), 3 * WORKERS)
        writer = pool.submit(write)
        workers = [multiprocessing.get_context("fork").Process(target=work, daemon=True) for _ in range(WORKERS)]
        for worker in workers:
            before = db.snapshot().get_int("parent/" + KEY)
            wait_for("a write", lambda: db.snapshot().get_int("parent/" + KEY) > before, 0.01)  # noqa: B023
            worker.start()
        has_forked.set()
        for worker in workers:
            worker.join()
        assert [worker.exitcode for worker in workers] == [0] * WORKERS
        assert consumer.result() == list(range(1, 3 * WORKERS + 1))
        assert writer.result() == db.snapshot().get_int("parent/" + KEY)


def a_fork_that_python_does_not_see() -> None:
    db = Client(NODE, timeout=PATIENCE)
    db.apply(VISIT)
    # gRPC's own handlers are not under test, and may hang. The system call skips them.
    fork_number = {"x86_64": 56, "aarch64": 220}[os.uname().machine]
    if (child := ctypes.PyDLL(None).syscall(fork_number, signal.SIGCHLD, 0, 0, 0, 0)) == 0:
        try:
            db.apply(VISIT)
        except Error as error:
            os._exit(error.code != "CW-CLIENT-FORKED")
        os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert int(db.apply(VISIT)[KEY]) == 2


def forks_in_two_threads() -> None:
    # Python warns of the program's own threads.
    warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
    db = Client(NODE, timeout=PATIENCE)

    def fork(_: int) -> int:
        db.apply(VISIT)
        if (child := os.fork()) == 0:
            db.apply(VISIT)
            os._exit(0)
        return os.waitpid(child, 0)[1]

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(fork, range(4))) == [0] * 4
    assert db.snapshot().get_int(KEY) == 8


def patch_late() -> None:
    from gevent import monkey

    wait_for("the probe to end", lambda: all(it.name != "cribwork-probe" for it in threading.enumerate()))
    monkey.patch_all(ssl=False)


def gevent_after_the_first_call() -> None:
    db = Client(NODE, timeout=PATIENCE)
    db.apply(VISIT)
    patch_late()
    feed = db.follow(KEY)
    db.apply(VISIT)
    assert values_until(feed, 2) == [2]


def gevent_after_a_feed_has_opened() -> None:
    db = Client(NODE, timeout=PATIENCE)
    feed = db.follow(KEY)
    patch_late()
    try:
        feed.next()
    except Error as error:
        os._exit("patch_all first" not in error.hint)
    os._exit(2)


def signals_beside_another_thread() -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    db = Client(NODE, timeout=PATIENCE)
    signal.signal(signal.SIGALRM, interrupt)
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    for number in range(SIGNALS):
        db.snapshot().get(KEY)
        with suppress(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, (number + 1) * SIGNAL_STEP_SECONDS)
            while True:
                db.snapshot().get(KEY)
        (other := threading.Thread(target=db.apply, args=[VISIT], daemon=True)).start()
        other.join(PATIENCE / 2)
        assert not other.is_alive()


def a_feed_is_closed_while_the_program_exits() -> None:
    def events() -> Iterator[object]:
        with Client(NODE, timeout=PATIENCE) as db, db.follow(KEY) as feed:
            yield from feed

    next(suspended := events())
    # Python finishes the generator only when it clears this module.
    globals()["suspended"] = suspended
    atexit.register(Client(NODE, timeout=PATIENCE).apply, VISIT)


def dropped_clients_and_feeds() -> None:
    def held() -> tuple[int, int]:
        gc.collect()
        sockets = 0
        for descriptor in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                sockets += descriptor.readlink().name.startswith("socket:")
        return sockets, threading.active_count()

    db = Client(NODE, timeout=PATIENCE)
    db.snapshot().get(KEY)
    asyncio.run(AsyncClient(NODE, timeout=PATIENCE).snapshot().get(KEY))
    before = held()
    for _ in range(5):
        Client(NODE, timeout=PATIENCE).apply(VISIT)
        asyncio.run(AsyncClient(NODE, timeout=PATIENCE).follow(KEY))
        db.follow(KEY)
    wait_for(
        "their sockets and threads to end", lambda: all(now <= then for now, then in zip(held(), before, strict=True))
    )


def a_signal_handler_closes_the_client() -> None:
    db = Client(NODE, timeout=PATIENCE)
    feed = db.follow(KEY)
    signal.signal(signal.SIGALRM, lambda *_: db.close())
    signal.setitimer(signal.ITIMER_REAL, 0.1)
    begun = time.monotonic()
    for _ in feed:
        assert time.monotonic() - begun < PATIENCE


if __name__ == "__main__":
    globals()[PROGRAM]()
