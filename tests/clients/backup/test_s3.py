"""Backups in S3."""

import pytest

from backup.relay import Forward, Relay, Request, Response
from backup.s3 import BUCKET, Server
from harness.cluster import Cluster, CommandFailed
from harness.wait import wait_for

URL = f"s3://{BUCKET}/main cluster/"


def listed(created: dict[str, object]) -> dict[str, object]:
    """Return the output of `create` without the fields that describe its run."""
    return {name: value for name, value in created.items() if not name.startswith(("resumed", "copied"))}


def test_a_chain_is_created_pruned_and_restored(cluster: Cluster, s3: Server) -> None:
    for value in ("old", "new"):
        cluster.ask("txn", "put", "a", value)
        backup = cluster.ask("backup", "create", URL, "--no-cursor")
    assert [each["number"] for each in cluster.ask("backup", "list", URL)] == [1, 2]
    assert cluster.ask("backup", "list", f"s3://{BUCKET}/main") == []
    assert cluster.ask("backup", "prune", URL, "--keep", 1)["deleted"] == [1]
    assert s3.request("GET", "", "list-type=2").count(b"<Key>") == 3
    assert cluster.ask("backup", "verify", URL, "--against")["backups"] == [{**listed(backup), "gap": None}]
    cluster.ask("txn", "delete", "a")
    assert cluster.ask("restore", URL)["digest"] == backup["digest"]
    assert cluster.ask("txn", "get", "a")["value"] == "new"

    s3.request("DELETE", "main%20cluster/chain/0000000002.json")
    with pytest.raises(CommandFailed, match=r"0000000002\.json is missing"):
        cluster.ask("backup", "verify", URL)


@pytest.mark.usefixtures("s3")
def test_increments_are_restored_and_pruned(cluster: Cluster) -> None:
    backups = []
    for value in ("1", "2", "3"):
        cluster.ask("txn", "put", "a", value)
        backups.append(cluster.ask("backup", "create", URL))
    assert [each["kind"] for each in backups] == ["full", "increment", "increment"]
    assert cluster.ask("backup", "prune", URL, "--keep", 1)["deleted"] == []
    assert cluster.ask("backup", "verify", URL, "--against")["backups"] == list(map(listed, backups))
    cluster.ask("txn", "delete", "a")
    cluster.ask("restore", URL, "--to", backups[1]["timestamp"] + 1)
    assert cluster.ask("txn", "get", "a")["value"] == "2"


def test_a_comparison_outlasts_garbage_collection(cluster: Cluster, relay: Relay) -> None:
    cluster.ask("txn", "put", "a", "1")
    older, newest = (cluster.ask("backup", "create", URL, "--no-cursor")["timestamp"] for _ in range(2))

    def is_collected() -> bool:
        try:
            cluster.ask("txn", "get", "a", "--at", newest)
        except CommandFailed as error:
            return "safe point" in str(error)
        return False

    def after_collection(request: Request, forward: Forward) -> Response:
        cluster.ask("config", "set", "gc_life_time", "1s")
        wait_for("the snapshot to be collected", is_collected, interval=0.5)
        return forward(request)

    # Only the check of all files reads the older backup.
    relay.choose = lambda it: after_collection if f"data/{older}-" in it.target else None
    assert cluster.ask("backup", "verify", URL, "--against")["compared"]
    assert is_collected()


def test_a_store_that_ignores_conditional_writes_is_refused(cluster: Cluster, relay: Relay) -> None:
    def accept(_request: Request, _forward: Forward) -> Response:
        return Response(200, {"etag": "1"})

    relay.choose = lambda request: accept if request.method == "PUT" else None
    with pytest.raises(CommandFailed, match="CW-BACKUP-OVERWRITES"):
        cluster.ask("backup", "create", URL)
