"""An operator's routine steps. A test that takes `server` runs on both versions of etcd too."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import STORES
from harness.etcd import (
    CURRENT_ETCD,
    DEBIAN_ETCD,
    Endpoints,
    Etcdctl,
    Gateway,
    GatewayError,
    encode,
    running_etcd,
    running_etcd_cluster,
)
from harness.process import Process
from harness.wait import wait_for

MIB = 2**20
# Enough for a packed deletion.
OPERATIONS = 1500
LIMITS = (f"max-txn-ops={OPERATIONS}", f"max-request-bytes={4 * MIB}")


@pytest.fixture(scope="module", params=["cribwork", DEBIAN_ETCD, CURRENT_ETCD])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoints]:
    """One member with raised limits."""
    directory = tmp_path_factory.mktemp("server")
    if request.param == "cribwork":
        with running_etcd_cluster(directory, flags=[f"--etcd-{it}" for it in LIMITS], stores=[1]) as cluster:
            yield cluster.etcd()
    else:
        with running_etcd(directory, [f"--{it}" for it in LIMITS], request.param) as endpoints:
            yield endpoints


def put_many(gateway: Gateway, prefix: str, count: int = OPERATIONS) -> Any:
    puts = [{"request_put": {"key": encode(f"{prefix}{at:04}"), "value": encode(str(at))}} for at in range(count)]
    return gateway.call("kv/txn", success=puts)


def test_raised_limits_apply(server: Endpoints) -> None:
    gateway, value = Gateway(server), os.urandom(3 * MIB)
    assert len(put_many(gateway, "limits/")["responses"]) == OPERATIONS
    with pytest.raises(GatewayError, match="too many operations"):
        put_many(gateway, "limits/", OPERATIONS + 1)
    gateway.put("large", value)
    assert gateway.get("large") == value
    with pytest.raises(GatewayError, match="request is too large"):
        gateway.put("large", bytes(4 * MIB))


@pytest.mark.parametrize(("kind", "error"), [("NOSPACE", "database space exceeded"), ("CORRUPT", "corrupt cluster")])
def test_an_alarm_refuses_writes_until_it_is_disarmed(server: Endpoints, kind: str, error: str) -> None:
    gateway, etcdctl = Gateway(server), Etcdctl(server)
    gateway.put("alarm", "before")
    for _ in range(2):
        raised = gateway.call("maintenance/alarm", action="ACTIVATE", memberID=7, alarm=kind)
        assert raised["alarms"] == [{"memberID": "7", "alarm": kind}]
    assert "alarms" not in gateway.call("maintenance/alarm", action="DEACTIVATE", memberID=8, alarm=kind)
    listed = ["memberID:7", f"alarm:{kind}"]
    assert etcdctl("alarm", "list").split() == listed
    assert [it.split() for it in gateway.call("maintenance/status")["errors"]] == [listed]
    assert error in etcdctl.attempt("put", "alarm", "during").stderr
    assert error in etcdctl.attempt("lease", "grant", 60).stderr
    assert (gateway.get("alarm"), gateway.is_healthy()) == (b"before", False)
    assert (etcdctl.attempt("del", "alarm").returncode == 0) == (kind == "NOSPACE")
    assert etcdctl("alarm", "disarm").split() == listed
    gateway.put("alarm", "after")
    wait_for("the member to be healthy", gateway.is_healthy)


def test_compaction_and_defragmentation_free_deleted_keys(server: Endpoints) -> None:
    gateway, etcdctl = Gateway(server), Etcdctl(server, schemes=False)
    gateway.put("space", os.urandom(2 * MIB))
    wait_for("the size to grow", lambda: int(gateway.call("maintenance/status")["dbSizeInUse"]) > 2 * MIB)
    etcdctl("del", "--prefix", "")
    revision = gateway.revision()
    etcdctl("compaction", "--physical", revision)
    etcdctl("defrag")
    status = gateway.call("maintenance/status")
    assert 0 < int(status["dbSizeInUse"]) <= int(status["dbSize"]) < MIB
    assert "compacted" in etcdctl.attempt("endpoint", "hashkv", f"--rev={revision - 1}").stderr
    assert "future revision" in etcdctl.attempt("endpoint", "hashkv", f"--rev={revision + 1}").stderr


def test_a_large_deletion_reports_every_key(server: Endpoints, tmp_path: Path) -> None:
    gateway, etcdctl = Gateway(server), Etcdctl(server)
    revision = int(put_many(gateway, "many/")["header"]["revision"])
    pairs = etcdctl("get", "--prefix", "many/").split()
    assert etcdctl("del", "--prefix", "--prev-kv", "many/").split() == [str(OPERATIONS), *pairs]
    assert etcdctl("get", "--prefix", "many/") == ""
    assert etcdctl("get", "--prefix", f"--rev={revision}", "many/").split() == pairs
    events = "".join(f"DELETE\nmany/{at:04}\n{at}\nmany/{at:04}\n\n" for at in range(OPERATIONS))
    command = etcdctl.command("watch", "--prefix", "--prev-kv", f"--rev={revision + 1}", "many/")
    with Process(command, tmp_path / "watch.log") as watch:
        wait_for("all events", lambda: len(watch.output()) >= len(events))
        assert watch.output() == events


def test_a_backup_has_large_deletions_and_the_largest_value(tmp_path: Path) -> None:
    flags = [f"--etcd-max-txn-ops={OPERATIONS}", "--etcd-max-request-bytes=10MiB"]
    with running_etcd_cluster(tmp_path, flags=flags, stores=[1]) as cluster:
        gateway, etcdctl, value = Gateway(cluster.etcd()), Etcdctl(cluster.etcd()), os.urandom(6 * MIB)
        backup = str(tmp_path / "backup")
        put_many(gateway, "many/")
        cluster.ask("backup", "create", backup)
        etcdctl("del", "many/0001", "many0")
        longest = "k" * 8128
        gateway.put(longest, value)
        cluster.ask("backup", "create", backup)
        gateway.call("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT")
        cluster.ask("restore", backup, "--namespace", "default", "--replace")
        assert etcdctl("get", "--prefix", "--keys-only", "").split() == [longest, "many/0000"]
        assert gateway.get(longest) == value
        assert etcdctl("alarm", "list") == ""


def test_the_last_node_answers_from_its_own_replica(tmp_path: Path) -> None:
    with running_etcd_cluster(tmp_path, flags=["--etcd-name=member"]) as cluster:
        leader = cluster.etcd_leader()
        last = next(store for store in STORES if store != leader)
        gateway, etcdctl = Gateway(cluster.etcd(last)), Etcdctl(cluster.etcd(last), schemes=False)

        def hashed() -> tuple[int, int]:
            response = gateway.call("maintenance/hashkv")
            return int(response["header"]["revision"]), response["hash"]

        def names() -> list[str]:
            return [member["name"] for member in etcdctl.json("member", "list")["members"]]

        revision = gateway.put("key", "value")
        expected = (revision, Gateway(cluster.etcd(leader)).call("maintenance/hashkv")["hash"])
        wait_for("the follower's hash", lambda: hashed() == expected)
        wait_for("all members", lambda: names() == ["member"] * len(STORES))
        for store in set(STORES) - {last}:
            cluster.stop(store)
        assert names() == ["member"] * len(STORES)

        def is_leaderless() -> bool:
            try:
                return bool(gateway.call("maintenance/status").get("errors") == ["etcdserver: no leader"])
            except OSError, GatewayError:
                return False

        for restarts in (False, True):
            if restarts:
                cluster.stop(last, signal.SIGTERM)
                cluster.start(last)
            wait_for("a status without a leader", is_leaderless)
            (status,) = (it["Status"] for it in etcdctl.json("endpoint", "status"))
            assert (status["header"]["revision"], status.get("leader")) == (revision, None)
            assert min(status["raftIndex"], status["raftTerm"]) > 0
            assert etcdctl("get", "--consistency=s", "key").split() == ["key", "value"]
            assert etcdctl("lease", "list") == "found 0 leases\n"
            assert (hashed(), len(names())) == (expected, len(STORES))
