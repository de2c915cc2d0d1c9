"""What is particular to the asyncio client. It shares all other code with the blocking one."""

import asyncio
from collections.abc import Iterator
from threading import Event

import cribwork
import pytest
from cribwork import AsyncClient, AsyncTransaction, Change, Client, OneShot

from gateway.proxy import LOSE_RESPONSE, Call, Proxy
from harness.cluster import Cluster
from harness.wait import PATIENCE, wait_for


async def increment(tx: AsyncTransaction, key: bytes) -> int:
    tx.put(key, number := await tx.get_int(key) + 1)
    return number


def test_tasks_share_a_client(shared: Cluster, p: bytes) -> None:
    async def main() -> None:
        async with AsyncClient(shared.endpoints, timeout=PATIENCE) as db, await db.follow(p) as feed:
            assert sorted(await asyncio.gather(*(db.run(increment, p) for _ in range(12)))) == list(range(1, 13))
            assert int((await db.apply(OneShot().add(p, 1)))[p]) == 13
            assert [row async for row in db.snapshot().scan(p)] == [(p, b"13")]
            with pytest.raises(cribwork.InvalidRequest) as refused:
                await db.apply(OneShot())
            assert refused.value.code.endswith("-INVALID")
            values = []
            async for event in feed:
                if isinstance(event, Change):
                    values.append(event.value)
                    if event.value == b"13":
                        await db.close()
            assert values == [b"%d" % number for number in range(1, 14)]
        # No task outlives the client.
        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

    asyncio.run(main())


def test_concurrent_first_reads_see_one_snapshot(db: Client, proxy: Proxy, p: bytes) -> None:
    released = Event()

    def delay(call: Call) -> Iterator[bytes]:
        released.wait(PATIENCE)
        return call.forward()

    async def main() -> None:
        async with AsyncClient(proxy.address, timeout=PATIENCE) as client:
            snapshot = client.snapshot()
            proxy.next["Read"].append(delay)
            slow = asyncio.create_task(snapshot.get_int(p))
            await asyncio.to_thread(wait_for, "the first read", lambda: not proxy.next["Read"])
            assert await snapshot.get_int(p) == 0
            # The blocking client also works within an event loop.
            db.run(lambda tx: tx.put(p, 1))
            released.set()
            assert await slow == 0

    asyncio.run(main())


def test_a_lost_commit_is_applied_once(proxy: Proxy, p: bytes) -> None:
    async def main() -> None:
        async with AsyncClient(proxy.address, timeout=PATIENCE) as db:
            proxy.next["Commit"].append(LOSE_RESPONSE)
            assert [await db.run(increment, p) for _ in range(2)] == [1, 2]

    asyncio.run(main())


def test_a_cancelled_wait_loses_no_event(shared: Cluster, p: bytes) -> None:
    async def main() -> None:
        async with AsyncClient(shared.endpoints, timeout=PATIENCE) as db, await db.follow(p) as feed:
            writer = asyncio.gather(*(db.run(increment, p) for _ in range(5)))
            values: list[bytes | None] = []
            cancelled = 0
            async with asyncio.timeout(PATIENCE):
                while b"5" not in values:
                    try:
                        async with asyncio.timeout(0.002):
                            event = await feed.next()
                    except TimeoutError:
                        cancelled += 1
                    else:
                        values += [event.value] if isinstance(event, Change) else []
            await writer
            assert (values, cancelled > 0) == ([b"1", b"2", b"3", b"4", b"5"], True)

    asyncio.run(main())
