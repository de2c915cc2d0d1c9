"""Two Python clients: etcd3gw, which uses the JSON gateway, and aetcd, which uses gRPC."""

import asyncio
from collections.abc import Awaitable, Callable
from queue import Queue
from typing import Any

import aetcd
import pytest
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.watch import Watcher

from harness.etcd import EtcdCluster
from harness.wait import PATIENCE


def host_and_port(cluster: EtcdCluster, store: int) -> tuple[str, int]:
    host, port = cluster.etcd(store).addresses[0].split(":")
    return host, int(port)


@pytest.fixture
def client(cluster: EtcdCluster) -> Etcd3Client:
    return Etcd3Client(*host_and_port(cluster, 1), timeout=PATIENCE)


def with_aetcd(cluster: EtcdCluster, steps: Callable[[Any, Any], Awaitable[None]]) -> None:
    """Run `steps` with clients of two nodes."""

    async def connected() -> None:
        one, two = (aetcd.Client(*host_and_port(cluster, store)) for store in (2, 3))
        async with asyncio.timeout(PATIENCE), one, two:
            await steps(one, two)

    asyncio.run(connected())


def test_etcd3gw_reads_and_writes(client: Etcd3Client) -> None:
    assert [client.create("gw/a", value) for value in ("1", "2")] == [True, False]
    assert [client.replace("gw/a", old, "3") for old in ("2", "1")] == [False, True]
    client.put(b"gw/\xff", b"\0\xfe")
    client.put("gw/empty", "")
    listed = [(pair["key"], value) for value, pair in client.get_prefix("gw/", sort_order="descend")]
    assert listed == [(b"gw/\xff", b"\0\xfe"), (b"gw/empty", b""), (b"gw/a", b"3")]
    assert [client.delete_prefix("gw/") for _ in range(2)] == [True, False]
    assert client.get("gw/a") == []
    assert client.status()["leader"] in [member["ID"] for member in client.members()]
    with pytest.raises(Etcd3Exception) as refusal:
        client.get("gw/a", revision=1 << 40)
    assert "required revision is a future revision" in str(refusal.value.detail_text)


def test_etcd3gw_holds_leases_and_locks(client: Etcd3Client) -> None:
    lease = client.lease(600)
    client.put("leased", "x", lease)
    assert (lease.keys(), lease.refresh()) == ([b"leased"], 600)
    assert 0 < lease.ttl() <= 600
    lease.revoke()
    assert (client.get("leased"), lease.ttl(), lease.refresh()) == ([], -1, -1)

    first, second = client.lock("job", 600), client.lock("job", 600)
    assert [first.acquire(), second.acquire(), second.release()] == [True, False, False]
    assert [first.release(), second.acquire(), first.is_acquired()] == [True, True, False]


def test_etcd3gw_watches(client: Etcd3Client) -> None:
    """The client parses each HTTP chunk as one message, however large the message is."""
    events: Queue[Any] = Queue()
    watcher = Watcher(client, "watched", events.put)
    try:
        values = [b"small", b"large" * 100_000, *(b"%d" % number for number in range(10))]
        for value in values:
            client.put("watched", value)
        client.delete("watched")
        assert [events.get(timeout=PATIENCE)["kv"]["value"] for _ in values] == values
        assert events.get(timeout=PATIENCE)["type"] == "DELETE"
    finally:
        watcher.stop()


def test_aetcd_reads_and_writes(cluster: EtcdCluster) -> None:
    async def steps(one: Any, two: Any) -> None:
        await asyncio.gather(*(one.put(b"aio/%02d" % number, b"old") for number in range(20)))
        revisions = sorted(pair.mod_revision for pair in await two.get_prefix(b"aio/"))
        assert revisions == list(range(revisions[0], revisions[0] + 20))
        swaps = [each.replace(b"aio/00", b"old", b"new") for each in (one, two) * 4]
        assert sum(await asyncio.gather(*swaps)) == 1
        ops = one.transactions
        succeeded, _ = await one.transaction([ops.version(b"aio/00") == 2], [ops.delete(b"aio/01")], [])
        assert succeeded
        assert (await two.delete_prefix(b"aio/")).deleted == 19
        assert (await one.status()).leader.id in [member.id async for member in two.members()]

    with_aetcd(cluster, steps)


def test_aetcd_watches_a_lease_end(cluster: EtcdCluster) -> None:
    async def steps(one: Any, two: Any) -> None:
        watch = await two.watch_prefix(b"session/", prev_kv=True)
        events, lease = aiter(watch), await one.lease(600)
        await one.put(b"session/b", b"2", lease=lease)
        await one.put(b"session/a", b"1", lease=lease)
        assert (await lease.refresh()).TTL == 600
        assert sorted(await lease.keys()) == [b"session/a", b"session/b"]
        await lease.revoke()
        seen = [await anext(events) for _ in range(4)]
        assert [(event.kind, event.kv.key[-1:]) for event in seen] == [
            ("PUT", b"b"),
            ("PUT", b"a"),
            ("DELETE", b"a"),
            ("DELETE", b"b"),
        ]
        assert [event.prev_kv.value for event in seen[2:]] == [b"1", b"2"]
        assert seen[2].kv.mod_revision == seen[3].kv.mod_revision
        await watch.cancel()

    with_aetcd(cluster, steps)


def test_aetcd_locks_exclude_each_other(cluster: EtcdCluster) -> None:
    async def steps(one: Any, two: Any) -> None:
        first, second = one.lock(b"mutex", 600), two.lock(b"mutex", 600)
        assert [await first.acquire(0), await second.acquire(0)] == [True, False]
        assert [await first.release(), await second.acquire(0), await first.is_acquired()] == [True, True, False]

    with_aetcd(cluster, steps)
