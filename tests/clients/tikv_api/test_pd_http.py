"""PD's HTTP API on the gRPC port, with the requests that TiKV's clients send."""

import http.client
import json
import os
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

from harness.cluster import Cluster
from harness.wait import PATIENCE, wait_for


def call(address: str, path: str, body: object = None, tls: ssl.SSLContext | None = None, **headers: str) -> Any:
    """Return the document, or the status of a failure."""
    plain = http.client.HTTPConnection(address, timeout=PATIENCE)
    with closing(http.client.HTTPSConnection(address, timeout=PATIENCE, context=tls) if tls else plain) as connection:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else response.status


def test_every_node_describes_the_cluster(cluster: Cluster) -> None:
    ranges = [(it["id"], it["start_hex"].upper()) for it in cluster.ask("ranges")]
    for address in cluster.addresses.values():
        found = call(address, "/pd/api/v1/regions")
        assert [(it["id"], it["start_key"]) for it in found["regions"]] == ranges
        assert found["count"] == call(address, "/pd/api/v1/regions/count")["count"] == len(ranges)
        stores = [it["store"] for it in call(address, "/pd/api/v1/stores")["stores"]]
        assert {it["id"]: it["address"] for it in stores} == cluster.addresses
        assert call(address, "/pd/api/v1/leader") in call(address, "/pd/api/v1/members")["members"]
    assert call(stores[0]["status_address"], "/config")["storage"]["api-version"] == 2
    resolved = "/pd/api/v1/min-resolved-ts?scope=1,3"
    wait_for("a resolved timestamp", lambda: call(address, resolved)["min_resolved_ts"] > 0)
    assert list(call(address, resolved)["stores_min_resolved_ts"]) == ["1", "3"]

    created = call(address, "/pd/api/v2/keyspaces", {"name": "app", "config": {}})
    assert (created["name"], created["state"]) == ("app", "ENABLED")
    assert call(address, "/pd/api/v2/keyspaces/app") == created
    assert created in call(address, "/pd/api/v2/keyspaces")["keyspaces"]
    assert call(address, "/pd/api/v2/keyspaces/other") == 404
    assert call(address, "/pd/api/v2/keyspaces", {"name": 7}) == 400
    assert call(address, "/pd/api/v2/keyspaces", {"name": "page"}, Origin="null") == 403
    assert call(address, "/pdpb.PD/GetMembers", {}) == 404


def test_a_paused_checker_merges_nothing(cluster: Cluster) -> None:
    address, path = cluster.addresses[1], "/pd/api/v1/checker/merge"
    for delay in (-1, 86_400, "soon"):
        assert call(address, path, {"delay": delay}) == 400
    call(address, path, {"delay": 3000})
    assert call(cluster.addresses[2], path) == {"paused": True}
    cluster.split(b"a1", b"a2")
    before = len(cluster.ask("ranges"))
    cluster.ask("config", "set", "merge_after", "1s")
    explained = ("explain", "range", cluster.range_of(b"a11")["id"])
    wait_for("a merge to be due", lambda: "together are below" in json.dumps(cluster.ask(*explained)), interval=0.5)
    # A drain takes several scheduling passes, each of which would have started that merge.
    cluster.ask("drain", 3)
    cluster.ask("drain", 3, "--undo")
    assert len(cluster.ask("ranges")) == before
    assert call(address, path, {"delay": 0}) == {"paused": False}
    wait_for("a merge", lambda: len(cluster.ask("ranges")) < before)


def test_routes_need_the_rights_of_their_calls(tmp_path: Path) -> None:
    certs = tmp_path / "certs"
    flags = ["--certs-dir", str(certs)]
    for words in (["init"], ["node", "127.0.0.1"], ["user", "root"], ["user", "alice"]):
        subprocess.run([os.environ["CRIBWORK"], "cert", *words, *flags], check=True)
    cluster = Cluster(tmp_path, stores=[1])
    cluster.start(1, flags=flags)

    def as_user(user: str | None, path: str, body: object = None) -> Any:
        tls = ssl.create_default_context(cafile=certs / "ca.crt")
        tls.set_alpn_protocols(["http/1.1"])
        if user:
            tls.load_cert_chain(certs / f"user.{user}.crt", certs / f"user.{user}.key")
        return call(cluster.endpoints, f"/pd/api/{path}", body, tls)

    with cluster.nodes[1]:
        for line in ("init", "config set tls required", "user create alice", "config set auth on"):
            cluster.ask(*line.split(), *flags)
        assert call(cluster.endpoints, "/pd/api/v1/regions") == as_user(None, "v1/regions") == 401
        assert as_user("alice", "v1/regions")["count"] > 0
        for path, body in [("v1/checker/merge", {"delay": 5}), ("v2/keyspaces", {"name": "app"})]:
            assert as_user("alice", path, body) == 403
            assert isinstance(as_user("root", path, body), dict)
