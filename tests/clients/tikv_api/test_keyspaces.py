"""What a node does to a keyspace by itself: splits by size, garbage collection and expiry."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness.cluster import Cluster, CommandFailed, started
from harness.wait import PATIENCE, wait_for

SHOP = ("--keyspace", "shop")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with started(Cluster(tmp_path, stores=[1])) as cluster:
        cluster.ask("keyspace", "create", "shop")
        yield cluster


def counter(cluster: Cluster, name: str) -> float:
    with closing(http.client.HTTPConnection(cluster.http_address(1), timeout=PATIENCE)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def test_a_keyspace_splits_by_size_and_survives_a_crash(cluster: Cluster, tmp_path: Path) -> None:
    keys = [f"one/long/shared/prefix/{number:03}" for number in range(90)]
    rows = tmp_path / "rows.jsonl"
    rows.write_text("".join(json.dumps({"key": key, "value": key * 1000}) + "\n" for key in keys))
    cluster.ask("config", "set", "split_size", "1MiB")
    for api in ("kv", "txn"):
        cluster.ask(*SHOP, api, "import", str(rows))

    shop = cluster.ask("keyspace", "list")[1]
    prefixes = {shop["raw_prefix_hex"], shop["txn_prefix_hex"]}
    wait_for("a split in each API", lambda: prefixes <= {it["start_hex"][:8] for it in cluster.ask("ranges")})
    cluster.stop(1)
    cluster.start(1)
    cluster.wait_until_ready()

    for api in ("kv", "txn"):
        assert cluster.ask(api, "scan") == []
        assert [it["key"] for it in cluster.ask(*SHOP, api, "scan")] == keys


def test_old_versions_and_expired_keys_are_collected(cluster: Cluster) -> None:
    cluster.ask(*SHOP, "kv", "put", "brief", "v", "--ttl", "1s")
    cluster.ask(*SHOP, "kv", "put", "lasting", "v")
    for value in ("old", "new"):
        cluster.ask(*SHOP, "txn", "put", "k", value)
    cluster.ask("config", "set", "gc_life_time", "1s")

    wait_for("the old version to be collected", lambda: counter(cluster, "cribwork_gc_versions_total"))
    wait_for("the expired key to be collected", lambda: counter(cluster, "cribwork_gc_expired_total"))
    assert [it["key"] for it in cluster.ask(*SHOP, "kv", "scan")] == ["lasting"]
    assert [it["value"] for it in cluster.ask(*SHOP, "txn", "scan")] == ["new"]


def test_a_deletion_needs_consent_and_frees_the_name(cluster: Cluster) -> None:
    cluster.ask(*SHOP, "kv", "put", "k", "v")
    with pytest.raises(CommandFailed, match="--yes"):
        cluster.ask("keyspace", "delete", "shop")
    cluster.ask("keyspace", "delete", "shop", "--yes")
    with pytest.raises(CommandFailed, match="CW-KEYSPACE-NOT-FOUND"):
        cluster.ask(*SHOP, "kv", "get", "k")
    cluster.ask("keyspace", "create", "shop")
    assert cluster.ask(*SHOP, "kv", "scan") == []
