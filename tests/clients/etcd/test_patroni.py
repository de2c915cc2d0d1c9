"""Patroni with two PostgreSQL servers, on three nodes."""

import os
from collections.abc import Iterator
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from etcd.patroni import SCOPE, TTL, Member, patroni_members
from harness.etcd import EtcdCluster, Gateway, encode, running_etcd_cluster
from harness.wait import wait_for
from tls.secure import issue

if not os.environ.get("NIGHTLY"):
    pytest.skip("needs NIGHTLY=1", allow_module_level=True)


@pytest.fixture(params=["plaintext", "tls"])
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path, issue(tmp_path / "certs") if request.param == "tls" else None) as started:
        yield started


def wait_for_roles(primary: Member, replica: Member) -> None:
    def streams() -> bool:
        if not (primary.has_role("primary") and replica.has_role("replica")):
            return False
        states = {name: (row["Role"], row["State"]) for name, row in primary.listed().items()}
        return states == {primary.name: ("Leader", "running"), replica.name: ("Replica", "streaming")}

    wait_for(f"{replica.name} to stream from {primary.name}", streams, interval=1)


def replicate(step: str, primary: Member, replica: Member) -> None:
    def arrived() -> bool:
        try:
            return step in replica.sql("select name from steps")
        except CalledProcessError:
            return False

    primary.sql(f"create table if not exists steps (id serial, name text); insert into steps (name) values ('{step}')")
    wait_for(f"the row '{step}' on {replica.name}", arrived, interval=0.5)


def lose_each_node(cluster: EtcdCluster, primary: Member) -> None:
    """Each node, the leader first, stays down for longer than the time to live of the leader key."""
    leader_key = encode(f"/service/{SCOPE}/leader")
    (held,) = Gateway(cluster.etcd()).call("kv/range", key=leader_key)["kvs"]
    server = "select pg_postmaster_start_time(), timeline_id from pg_control_checkpoint()"
    primary.sql("checkpoint")
    before = primary.sql(server)

    def outlast(store: int) -> None:
        gateway = Gateway(cluster.etcd(cluster.etcd_leader()))
        # This lease is granted after the loss, so the primary's lease outlives it only if it is renewed.
        timer = gateway.call("lease/grant", TTL=TTL + 3)["ID"]

        def expired() -> bool:
            assert primary.has_role("primary"), f"the primary stepped down without node {store}"
            return bool(gateway.call("lease/timetolive", ID=timer).get("TTL") == "-1")

        wait_for("a whole time to live to pass", expired, interval=0.5)
        assert gateway.call("kv/range", key=leader_key)["kvs"] == [held]

    leader = cluster.etcd_leader()
    for store in sorted(cluster.nodes, key=lambda each: each != leader):
        cluster.stop(store)
        outlast(store)
        cluster.restart(store)
    assert primary.sql(server) == before


def test_patroni_keeps_its_primary_switches_over_and_fails_over(cluster: EtcdCluster) -> None:
    with patroni_members(cluster.directory, cluster.etcd()) as (one, two):
        one.start()
        wait_for("the first primary", lambda: one.has_role("primary"), interval=0.5)
        two.start()
        wait_for_roles(one, two)
        replicate("started", one, two)

        lose_each_node(cluster, one)
        replicate("kept", one, two)

        one.patronictl("switchover", "--force", "--leader", one.name, "--candidate", two.name)
        wait_for_roles(two, one)
        replicate("switched", two, one)

        two.kill()
        wait_for("the failover", lambda: one.has_role("primary"), interval=0.5)
        two.start()
        wait_for_roles(one, two)
        replicate("failed-over", one, two)
        assert two.sql("select name from steps order by id") == ["started", "kept", "switched", "failed-over"]
