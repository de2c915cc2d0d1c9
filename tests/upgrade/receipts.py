"""Transactions that a caller may send again: calls of `Commit`, and one-shot transactions with a receipt."""

import random
from typing import Any

from cribwork.coordinator_pb2 import CommitRequest, CommitResponse, ReadRequest, ReadResponse

from dataset import expect
from harness import rpc
from harness.cluster import Cluster

SERVICE = "/cribwork.coordinator.Coordinator"
KEYSPACE = "receipts"
# The keys of a commit within one range, and of one across two. Each commit adds 1 to them.
COMMITS = (("a",), ("b", "z"))
BOUND = "m"


class Receipts:
    """The transactions have a keyspace of their own."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._commits: list[dict[str, Any]] = []
        self._one_shots: list[dict[str, Any]] = []
        cluster.ask("keyspace", "create", KEYSPACE)
        self._ask("split", BOUND)
        if self._ask("txn", "locate", "b")["id"] == self._ask("txn", "locate", "z")["id"]:
            raise AssertionError("the keyspace has only one range")

    def write(self, tag: str) -> None:
        for keys in COMMITS:
            self._commit([key.encode() for key in keys])
        arguments = ["txn", "apply", "--receipt", f"receipt/{tag}", "add", "count", "1"]
        self._one_shots.append({"arguments": arguments, "commit_ts": self._ask(*arguments)["commit_ts"]})

    def expected(self) -> dict[str, Any]:
        rows = {row["key"]: row["value_hex"] for row in self._ask("txn", "scan")}
        return {"keyspace": KEYSPACE, "commits": self._commits, "one_shots": self._one_shots, "rows": rows}

    def _commit(self, keys: list[bytes]) -> None:
        with rpc.connect(self.cluster.addresses[1]) as channel:
            read = rpc.unary(channel, f"{SERVICE}/Read", ReadRequest(keyspace=KEYSPACE, keys=keys), ReadResponse)
            changes = [{"key": key, "add": 1} for key in keys]
            request = CommitRequest(
                keyspace=KEYSPACE, read_ts=read.read_ts, id=random.randbytes(16), read_keys=keys, changes=changes
            )
            response = rpc.unary(channel, f"{SERVICE}/Commit", request, CommitResponse)
        expect("the outcome of a commit", response.WhichOneof("outcome"), "committed")
        self._commits.append(
            {"request_hex": request.SerializeToString().hex(), "commit_ts": response.committed.commit_ts}
        )

    def _ask(self, *arguments: str) -> Any:
        return self.cluster.ask("--keyspace", KEYSPACE, *arguments)
