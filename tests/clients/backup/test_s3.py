"""Backups in S3."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from backup.s3 import BUCKET, Server
from harness.cluster import Cluster, CommandFailed
from harness.ports import HOST, free_address

URL = f"s3://{BUCKET}/main cluster/"


def test_a_chain_is_created_pruned_and_restored(cluster: Cluster, s3: Server) -> None:
    for value in ("old", "new"):
        cluster.ask("txn", "put", "a", value)
        backup = cluster.ask("backup", "create", URL, "--no-cursor")
    assert [each["number"] for each in cluster.ask("backup", "list", URL)] == [1, 2]
    assert cluster.ask("backup", "list", f"s3://{BUCKET}/main") == []
    assert cluster.ask("backup", "prune", URL, "--keep", 1)["deleted"] == [1]
    assert s3.request("GET", "?list-type=2").count(b"<Key>") == 3
    assert cluster.ask("backup", "verify", URL, "--against")["backups"] == [{**backup, "gap": None}]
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
    assert cluster.ask("backup", "verify", URL, "--against")["backups"] == backups
    cluster.ask("txn", "delete", "a")
    cluster.ask("restore", URL, "--to", backups[1]["timestamp"] + 1)
    assert cluster.ask("txn", "get", "a")["value"] == "2"


def test_mistakes_in_the_configuration_are_named(cluster: Cluster, s3: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(CommandFailed, match="NoSuchBucket"):
        cluster.ask("backup", "create", "s3://absent")
    with pytest.raises(CommandFailed, match="Connection refused"):
        cluster.ask("backup", "create", URL, "--s3-endpoint", f"http://{free_address()}")
    # If the command did ask for credentials, it would ask the test's own server.
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", f"http://{s3.address}")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "")
    with pytest.raises(CommandFailed, match="CW-BACKUP-CREDENTIALS"):
        cluster.ask("backup", "list", URL)


class Overwriting(BaseHTTPRequestHandler):
    """A store that looks empty, and accepts every write whatever its conditions."""

    def do_GET(self) -> None:
        self._respond(b"<ListBucketResult></ListBucketResult>")

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self._respond(b"")

    def _respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.usefixtures("s3")
def test_a_store_that_ignores_conditional_writes_is_refused(cluster: Cluster) -> None:
    with HTTPServer((HOST, 0), Overwriting) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        with pytest.raises(CommandFailed, match="CW-BACKUP-OVERWRITES"):
            cluster.ask("backup", "create", URL, "--s3-endpoint", f"http://{HOST}:{server.server_port}")
        server.shutdown()
