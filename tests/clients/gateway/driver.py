"""Makes one call of the Python client for each line of its input, and prints the result. go/driver does so in Go.

    driver.py blocking|asyncio SETTINGS

The settings, the calls and the results are JSON objects. A call has a `key`, and may have a `deadline` or a time to
`cancel` it, in seconds. A result has a `kind`, and a `value` or a `message`.

    get            reads an integer
    add            adds 1 in a one-shot call, perhaps with a `receipt`, and returns the sum
    increment      adds 1 in a transaction that also writes `size` values of 64 KiB
    read and put   reads the key `size` times in a transaction, and then writes it
    swap           reads the key, and writes it on the condition that it is as it was read
    follow, next   open a feed, and wait for its next event, whose value is 1 for a change
    resume         replaces the feed with one that starts at the text of its position
    chdir, close   change the working directory to `key`, and close the client
"""

import asyncio
import inspect
import json
import os
import signal
import sys
from typing import Any

import cribwork
from cribwork import OneShot

KINDS: dict[type[BaseException], str] = {
    cribwork.Closed: "closed",
    cribwork.DeadlineExceeded: "timeout",
    cribwork.Denied: "denied",
    cribwork.HistoryDestroyed: "history destroyed",
    cribwork.InvalidRequest: "invalid",
    cribwork.NotInteger: "not integer",
    cribwork.OutcomeUnknown: "unknown",
    cribwork.Unsupported: "unsupported",
}


class Cancelled(Exception):
    pass


async def result_of(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call


def without_loop(work: Any) -> Any:
    """Run a coroutine that makes only blocking calls."""
    try:
        work.send(None)
    except StopIteration as end:
        return end.value


async def increment(tx: Any, key: str, size: int) -> None:
    tx.put(key, await result_of(tx.get_int(key)) + 1)
    for part in range(size):
        tx.put(f"{key}/{part}", bytes(64 << 10))


async def read_and_put(tx: Any, key: str, size: int) -> None:
    for _ in range(size):
        await result_of(tx.get(key))
    tx.put(key, 1)


class Driver:
    def __init__(self, is_blocking: bool, endpoints: str, timeout: float, no_proxy: bool, certs: str) -> None:
        kind = cribwork.Client if is_blocking else cribwork.AsyncClient
        tls = cribwork.Tls.from_directory(certs, "root") if certs else None
        self._db: Any = kind(endpoints, timeout=timeout, no_proxy=no_proxy, tls=tls)
        self._is_blocking = is_blocking
        self._feed: Any = None

    def run(self, cancel: float | None = None, **command: Any) -> dict[str, object]:
        try:
            work = self._call(**command)
            value = self._block(work, cancel) if self._is_blocking else asyncio.run(asyncio.wait_for(work, cancel))
        except cribwork.Error as error:
            return {"kind": KINDS.get(type(error), "error"), "message": str(error)}
        except Cancelled, TimeoutError:
            return {"kind": "cancelled"}
        return {"kind": "ok", "value": value}

    def _block(self, work: Any, cancel: float | None) -> Any:
        def interrupt(*_: object) -> None:
            raise Cancelled

        signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, cancel or 0)
        try:
            return without_loop(work)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)

    async def _call(
        self, call: str, key: str, deadline: float | None = None, receipt: str | None = None, size: int = 0
    ) -> int:
        db = self._db
        match call:
            case "get":
                return int(await result_of(db.snapshot(timeout=deadline).get_int(key)))
            case "add":
                return int((await result_of(db.apply(OneShot(receipt=receipt).add(key, 1), timeout=deadline)))[key])
            case "increment" | "read and put":
                function = increment if call == "increment" else read_and_put
                adapt = without_loop if self._is_blocking else lambda work: work
                await result_of(db.run(lambda tx: adapt(function(tx, key, size)), timeout=deadline))
            case "swap":
                old = await result_of(db.snapshot().get(key))
                await result_of(db.apply(OneShot().expect(key, old).put(key, 1)))
            case "follow":
                self._feed = await result_of(db.follow(key, timeout=deadline))
            case "next":
                return int(isinstance(await result_of(self._feed.next()), cribwork.Change))
            case "resume":
                await result_of(self._feed.close())
                self._feed = await result_of(db.follow(key, after=cribwork.Position.parse(str(self._feed.position))))
            case "chdir":
                os.chdir(key)
            case "close":
                await result_of(db.close())
            case _:
                raise ValueError(f"no such call: {call}")
        return 0


if __name__ == "__main__":
    driver = Driver(sys.argv[1] == "blocking", **json.loads(sys.argv[2]))
    for line in sys.stdin:
        print(json.dumps(driver.run(**json.loads(line))), flush=True)
