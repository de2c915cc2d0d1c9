"""Snapshots, transactions, feeds and repeats that garbage collection has passed."""

from collections.abc import Callable

import cribwork
import grpc
import pytest
from cribwork import Client, Transaction
from cribwork.coordinator_pb2 import CommitRequest, CommitResponse

from harness import rpc
from harness.cluster import Cluster
from harness.wait import PATIENCE, wait_for

COMMIT = "/cribwork.coordinator.Coordinator/Commit"


def is_too_old(call: Callable[[], object]) -> bool:
    try:
        call()
    except cribwork.TooOld:
        return True
    return False


def collect_until_now(cluster: Cluster, db: Client) -> None:
    snapshot = db.snapshot(db.snapshot().timestamp())
    cluster.ask("config", "set", "gc_life_time", "1s")
    wait_for("garbage collection", lambda: is_too_old(lambda: snapshot.get("count")), interval=0.2)
    cluster.ask("config", "set", "gc_life_time", "10m")


def test_what_is_too_old_is_refused_or_runs_again(cluster: Cluster) -> None:
    with Client(cluster.addresses[1], timeout=PATIENCE) as db, rpc.connect(cluster.addresses[1]) as node:
        old = db.snapshot().timestamp()
        request = CommitRequest(read_ts=old, id=bytes(range(16)), changes=[{"key": b"repeated", "add": 1}])
        assert rpc.unary(node, COMMIT, request, CommitResponse).HasField("committed")
        db.run(lambda tx: tx.put("garbage", 1))
        db.run(lambda tx: tx.delete("garbage"))
        runs: list[Transaction] = []

        def slow(tx: Transaction) -> None:
            runs.append(tx.put("count", tx.get_int("count") + 1))
            if len(runs) == 1:
                collect_until_now(cluster, db)

        db.run(slow)
        assert len(runs) == 2
        with pytest.raises(grpc.RpcError) as late:
            rpc.unary(node, COMMIT, request, CommitResponse)
        assert dict(late.value.trailing_metadata())["cribwork-code"] == "CW-TXN-TOO-OLD"
        assert list(db.snapshot().scan()) == [(b"count", b"1"), (b"repeated", b"1")]
        with pytest.raises(cribwork.TooOld):
            db.run(lambda tx: db.snapshot(old).get("count"))

        def follow_from_old() -> None:
            with db.follow(after=old) as feed:
                feed.next()

        # A range serves the feed until it has collected some garbage.
        wait_for("the feed to be refused", lambda: is_too_old(follow_from_old), interval=0.2)
