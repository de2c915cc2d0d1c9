"""examples/feed_to_sqlite.py."""

import os
import random
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from feed.commands import command, export, json_lines, now
from harness import rpc
from harness.cluster import Cluster, CommandFailed
from harness.markdown import REPOSITORY
from harness.process import Process
from harness.wait import wait_for

KILLS = 12


class Copy(NamedTuple):
    checkpoint: int
    changes: int
    pairs: dict[bytes, bytes]


class Example:
    def __init__(self, cluster: Cluster, prefix: str) -> None:
        self._cluster = cluster
        self._database = cluster.directory / "copy.db"
        self._prefix = prefix

    def start(self) -> Process:
        words: list[str | Path] = [sys.executable, REPOSITORY / "examples/feed_to_sqlite.py", self._database]
        words += [self._prefix, "--endpoints", self._cluster.endpoints, "--cribwork", os.environ["CRIBWORK"]]
        return Process(words, self._cluster.directory / "example.log")

    def read(self) -> Copy:
        """Return one consistent state of the database. Before the first snapshot, its checkpoint is 0."""
        with closing(sqlite3.connect(self._database)) as database:
            database.execute("BEGIN")
            if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'progress'").fetchone():
                return Copy(0, 0, {})
            checkpoint, changes = database.execute("SELECT checkpoint, changes FROM progress").fetchone() or (0, 0)
            return Copy(checkpoint, changes, dict(database.execute("SELECT key, value FROM pairs")))

    def wait_until_past(self, process: Process, timestamp: int) -> Copy:
        def is_past() -> bool:
            process.check_running()
            return self.read().checkpoint > timestamp

        wait_for(f"checkpoint {timestamp}", is_past, interval=0.02)
        return self.read()


def test_every_change_is_applied_once_through_kills(cluster: Cluster) -> None:
    cluster.ask("txn", "apply", "put", "bank-kept", "1", "put", "bank-deleted", "2", "put", "other", "3")
    example = Example(cluster, "bank")
    with example.start() as process:
        example.wait_until_past(process, 0)
    first = copy = example.read()
    assert (first.changes, first.pairs) == (0, {b"bank-kept": b"1", b"bank-deleted": b"2"})
    cluster.ask("txn", "delete", "bank-deleted")

    bank = command(cluster, "workload", "bank", "--accounts", 50, "--workers", 2, "--ranges", 4, "--duration", "1h")
    with Process(bank, cluster.directory / "bank.log") as load:
        for _ in range(KILLS):
            goal = copy.changes + random.randint(2, 200)
            with example.start() as process:
                while copy.changes < goal:
                    load.check_running()
                    copy = example.wait_until_past(process, copy.checkpoint)
            copy = example.read()
            assert copy.pairs == export(cluster, "--prefix", "bank", "--at", copy.checkpoint)

    feed = json_lines(
        cluster, "feed", "follow", "--prefix", "bank", "--after", first.checkpoint, "--until", copy.checkpoint
    )
    assert copy.changes == sum("key" in line for line in feed)
    assert b"bank-deleted" not in copy.pairs


def test_it_starts_over_when_history_is_lost(cluster: Cluster) -> None:
    cluster.ask("txn", "apply", "put", "user/1", "Ada", "put", "user/2", "Grace")
    example = Example(cluster, "user/")
    with example.start() as process:
        assert len(example.wait_until_past(process, 0).pairs) == 2
        destroy(cluster, b"user/2", b"user/3")
        assert example.wait_until_past(process, now(cluster)).pairs == {b"user/1": b"Ada"}
        assert "starting over" in process.output()

    cluster.ask("txn", "apply", "delete", "user/1", "put", "user/3", "Edsger")
    cluster.ask("config", "set", "gc_life_time", "0s")
    safe_point = now(cluster)
    collect(cluster, safe_point)
    with example.start() as process:
        assert example.wait_until_past(process, safe_point).pairs == {b"user/3": b"Edsger"}
        assert "starting over" in process.output()


def test_it_refuses_the_copy_of_another_prefix(cluster: Cluster) -> None:
    example = Example(cluster, "a")
    with example.start() as process:
        example.wait_until_past(process, 0)
    with Example(cluster, "b").start() as process:
        assert "is a copy of the prefix a" in process.finish(status=1)


def destroy(cluster: Cluster, start: bytes, end: bytes) -> None:
    request = rpc.kvrpcpb.UnsafeDestroyRangeRequest(start_key=start, end_key=end)
    for address in cluster.addresses.values():
        with rpc.connect(address) as channel:
            method, response = "/tikvpb.Tikv/UnsafeDestroyRange", rpc.kvrpcpb.UnsafeDestroyRangeResponse
            assert rpc.unary(channel, method, request, response).error == ""


def collect(cluster: Cluster, safe_point: int) -> None:
    """Raise the GC safe point, and wait until the stores refuse to read below it."""
    header = {"cluster_id": cluster.ask("status")["cluster_id"]}
    request = rpc.pdpb.UpdateGCSafePointRequest(header=header, safe_point=safe_point)
    with rpc.connect(cluster.addresses[cluster.placement_leader()]) as channel:
        response = rpc.unary(channel, "/pdpb.PD/UpdateGCSafePoint", request, rpc.pdpb.UpdateGCSafePointResponse)
    assert response.new_safe_point == safe_point

    def is_refused() -> bool:
        try:
            json_lines(cluster, "feed", "follow", "--prefix", "user/", "--after", safe_point - 1, "--until", safe_point)
        except CommandFailed as error:
            return "CW-FEED-TOO-OLD" in str(error)
        return False

    wait_for("the safe point to take effect", is_refused, interval=0.5)
