"""Backups in S3."""

import pytest

from backup.relay import Forward, Relay, Request, Response
from backup.s3 import BUCKET, Server
from harness.cluster import Cluster, CommandFailed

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


def test_a_store_that_ignores_conditional_writes_is_refused(cluster: Cluster, relay: Relay) -> None:
    def accept(_request: Request, _forward: Forward) -> Response:
        return Response(200, {"etag": "1"})

    relay.choose = lambda request: accept if request.method == "PUT" else None
    with pytest.raises(CommandFailed, match="CW-BACKUP-OVERWRITES"):
        cluster.ask("backup", "create", URL)
