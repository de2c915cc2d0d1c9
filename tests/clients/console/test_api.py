"""The JSON API of running clusters. `Api` checks each response against the OpenAPI document."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any
from urllib.parse import quote

import pytest
from openapi_spec_validator import validate

from console.accounts import AccountsCluster
from console.schema import DOCUMENT, Api
from console.web import web_of
from harness import rpc
from harness.cluster import STORES, Cluster
from harness.process import run
from harness.wait import wait_for
from tls.secure import DENIED, SecureCluster

# These respond with status 200 whatever the state of the cluster.
OVERVIEWS = (
    "status",
    "nodes",
    "heatmap",
    "load",
    "series",
    "events",
    "txns",
    "feeds",
    "config",
    "users",
    "backups",
    "namespaces",
)


def api_of(cluster: Cluster, user: str | None = None, store: int = 1) -> Api:
    return Api(web_of(cluster, store, user))


def column(rows: list[Any], field: str) -> list[Any]:
    return [row[field] for row in rows]


def missing(body: Any) -> list[str]:
    return sorted(column(body["meta"]["missing"], "store"))


def replicas(log: Any) -> list[Any]:
    return [lane["replica"] for lane in log["lanes"] if lane["replica"] and not lane["missing"]]


def test_the_node_serves_a_valid_document(plain: Cluster) -> None:
    served = api_of(plain).until("openapi.json")
    assert served == json.loads(DOCUMENT)
    validate(served)
    assert api_of(plain).until("session")["auth"] == "off"


def test_each_node_has_a_round_trip_to_each_peer(plain: Cluster) -> None:
    def measured(answer: Any) -> list[list[str]]:
        return [[it["store"] for it in node["links"] if it["round_trip_ms"] is not None] for node in answer["nodes"]]

    api_of(plain).until("nodes", lambda it: measured(it) == [["2", "3"], ["1", "3"], ["1", "2"]])


def test_status_nodes_and_settings_agree_with_the_command_line(plain: Cluster) -> None:
    api, expected = api_of(plain), plain.ask("status")
    status = api.until("status", lambda it: it["verdict"] == "healthy" and it["ranges"] == expected["ranges"])
    assert (status["cluster_id"], status["store"], status["nodes_up"]) == (str(expected["cluster_id"]), "1", 3)
    nodes = api.complete("nodes")["nodes"]
    assert {int(it["store"]): it["address"] for it in nodes} == plain.addresses
    assert column(nodes, "placement_leader").count(True) == 1
    assert all(it["uptime_ms"] > 0 and not it["old_build"] for it in nodes)
    config = api.complete("config?store=2")
    assert column(config["settings"], "value") == column(plain.ask("config", "get"), "value")
    assert plain.addresses[2] in next(it["value"] for it in config["node_settings"] if it["key"] == "advertise")
    assert api.until("explain?store=2")["subject"] == "store 2"


def test_ranges_are_paged_and_searched(plain: Cluster) -> None:
    api, right = api_of(plain), str(plain.ask("split", "api\n")["right"]["id"])
    api.until("events?kind=split", lambda it: right in column(it["events"], "other_range"))
    ids = api.until(
        "ranges?form=compact&limit=10000",
        lambda it: right in it["compact"]["ids"] and it["source"] == "placement",
    )["compact"]["ids"]
    assert ids == [str(it["id"]) for it in plain.ask("ranges")]
    page = api.complete("ranges?offset=2&limit=3")
    assert (column(page["ranges"], "id"), page["next_offset"], page["total"]) == (ids[2:5], 5, len(ids))
    assert column(api.complete("ranges?key=api%0A")["ranges"], "id") == [right]
    assert api.complete(f"ranges/{right}")["range"]["start"] == r"api\n"
    assert api.complete("ranges?filter=large")["total"] == 0


def test_a_raw_bound_is_shown_as_its_key(plain: Cluster) -> None:
    api, right = api_of(plain), plain.ask("split", "--raw", "session:5")["right"]
    assert right["start_hex"] == b"session:5".hex()
    found = api.until("ranges?key=session:7&space=raw", lambda it: column(it["ranges"], "id") == [str(right["id"])])
    assert found["ranges"][0]["start"] == "session:5"
    page = plain.ask("ranges", "--raw", "--from", "session:7", "--limit", "2")
    assert [it["start_hex"] for it in page] == [right["start_hex"], right["end_hex"]]


def test_writes_appear_in_the_log_and_the_history(plain: Cluster) -> None:
    api = api_of(plain)
    plain.ask("kv", "put", "logged", "secret" * 500)

    def has_write(replica: Any) -> bool:
        applied = [it for it in replica["entries"] if it["index"] <= replica["applied_index"]]
        return any(it["kind"] == "write" and it["bytes"] >= 3000 for it in applied)

    path = f"ranges/{plain.range_of(b'logged')['id']}/log"
    log = api.until(path, lambda it: sum(map(has_write, replicas(it))) == 3 and it["leader_store"])
    assert log["lanes"][int(log["leader_store"]) - 1]["replica"]["role"] == "leader"
    assert "secret" not in json.dumps(log)

    def counts_writes(series: Any) -> bool:
        plain.ask("kv", "put", "logged", "again")
        return len(series["nodes"]) == 3 and any(series["cluster"].get("writes", []))

    series = api.until("series", counts_writes)
    assert {len(values) for values in series["cluster"].values()} == {len(series["times_ms"])}
    assert api.complete("series?window=day")["step_ms"] == 60_000
    heat = api.until("heatmap", lambda it: it["columns"])
    assert heat["bounds"][heat["columns"][0]["starts"][0]] == "-inf"


def test_a_hot_key_is_named_on_the_command_line_and_hashed_in_an_open_console(plain: Cluster) -> None:
    api, key = api_of(plain), b"hot\x1b[2J"

    def read_key() -> None:
        found = plain.range_of(key)
        if found["leader_store"]:
            request = rpc.kvrpcpb.RawGetRequest(context=rpc.context(found), key=key)
            with rpc.connect(plain.addresses[found["leader_store"]]) as channel:
                while not done.is_set():
                    reply = rpc.unary(channel, "/tikvpb.Tikv/RawGet", request, rpc.kvrpcpb.RawGetResponse)
                    if reply.HasField("region_error"):
                        return

    def keep_reading() -> None:
        while not done.is_set():
            read_key()

    def top_names_the_key() -> bool:
        top = plain.ask("top")
        row = {"key": r"hot\x1b[2J", "key_hex": key.hex(), "space": "raw"}
        has_client = any(it["name"].startswith("127.") and it["requests"] for it in top["senders"])
        return has_client and any(row.items() <= it.items() for it in top["keys"])

    done = Event()
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(keep_reading)
        try:
            wait_for("the hot key", top_names_the_key)
            load = api.until("load", lambda it: it["senders"] and it["keys"])
        finally:
            done.set()
        reading.result()
    assert all(it["key"].startswith("<") and it["key_hex"] is None for it in load["keys"])


def test_a_lock_wait_names_both_transactions(plain: Cluster) -> None:
    api, key, cluster_id = api_of(plain), b"waited", plain.ask("status")["cluster_id"]
    holder, waiter = (rpc.timestamp(plain.addresses[1], cluster_id) for _ in range(2))

    def lock(ts: int) -> bool:
        request = rpc.kvrpcpb.PessimisticLockRequest(
            mutations=[{"op": "PessimisticLock", "key": key}], primary_lock=key, start_version=ts, for_update_ts=ts
        )
        request.lock_ttl, request.wait_timeout = 600_000, 2000
        found = plain.range_of(key)
        if not found["leader_store"]:
            return False
        request.context.CopyFrom(rpc.kvrpcpb.Context(**rpc.context(found)))
        with rpc.connect(plain.addresses[found["leader_store"]]) as channel:
            reply = rpc.unary(channel, "/tikvpb.Tikv/KvPessimisticLock", request, rpc.kvrpcpb.PessimisticLockResponse)
        return not reply.errors and not reply.HasField("region_error")

    wait_for("the first lock", lambda: lock(holder))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock, waiter)

        def has_wait(body: Any) -> bool:
            nonlocal waiting
            if waiting.done():
                assert not waiting.result()
                waiting = pool.submit(lock, waiter)
            return bool(body["waits"])

        wait = api.until("txns", has_wait)["waits"][0]
    assert (wait["holder_ts"], wait["waiter_ts"]) == (str(holder), str(waiter))
    row = {"start_ts": str(holder), "state": "running", "locks": 1}
    api.until("txns", lambda it: it["open_complete"] and any(row.items() <= one.items() for one in it["open"]))
    shown = api.until(f"txns/{holder}", lambda it: it["complete"])
    assert (shown["state"], shown["locked"], shown["locks"], shown["keys_hidden"]) == ("running", 1, [], True)


@pytest.mark.parametrize(
    "path",
    [
        "ranges?limit=0",
        "ranges?limit=1001",
        "ranges?form=compact&limit=40001",
        "ranges?offset=-1",
        "ranges?filter=warm",
        "ranges?key=0xf",
        "ranges?lmit=1",
        "ranges/18446744073709551616/log",
        "explain",
        "explain?range=1&store=1",
        "series?window=week",
        "events?kind=other",
        "series?namespace=A/B",
        "txns/soon",
    ],
)
def test_a_bad_parameter_is_refused(plain: Cluster, path: str) -> None:
    assert api_of(plain).get(path).error == (400, "CW-CONSOLE-INVALID")


def test_unknown_ids_are_not_found(plain: Cluster) -> None:
    for path in ("ranges/999999", "ranges/999999/log", "explain?range=999999", "series?store=99"):
        assert api_of(plain).until(path, status=404)["code"].endswith("-NOT-FOUND")


def test_keys_and_changes_need_auth(plain: Cluster) -> None:
    api = api_of(plain)
    assert api.get("keys").error == api.post("nodes/1/drain", {}).error == (403, "CW-CONSOLE-NEEDS-AUTH")
    assert api.get("keys/value?key=a").error == (403, "CW-CONSOLE-NEEDS-AUTH")


@pytest.mark.parametrize(("space", "command"), [("raw", "kv"), ("txn", "txn")])
def test_keys_are_paged_within_the_grants(secure: SecureCluster, space: str, command: str) -> None:
    for key, value in {"app/page/1": "x" * 300, "app/page/2\n": "\x1b", "apq": "other"}.items():
        secure.ask(command, "put", key, value)
    tenant, path = api_of(secure, "tenant"), f"keys?space={space}"
    assert "apq" in column(api_of(secure, "root").until(f"{path}&prefix=ap")["pairs"], "key")
    assert {it["key"][:4] for it in tenant.until(f"{path}&prefix=ap")["pairs"]} == {"app/"}
    assert tenant.until(f"{path}&start=apq")["pairs"] == []
    assert tenant.get(f"{path}&prefix=apq").error == api_of(secure, "admin").get(path).error == (403, DENIED)

    first = tenant.until(f"{path}&prefix=app/page/&limit=1")
    assert [(it["value"], it["value_bytes"], it["truncated"]) for it in first["pairs"]] == [("x" * 256, 300, True)]
    second = tenant.until(f"{path}&prefix=app/page/&limit=1&start={quote(first['next'])}")
    assert [(it["key"], it["value"]) for it in second["pairs"]] == [(r"app/page/2\n", r"\x1b")]
    assert second["next"] is None
    assert tenant.until(f"keys/value?space={space}&key=app/page/1")["lines"] == ["x" * 300]
    assert tenant.get(f"keys/value?space={space}&key=apq").error == (403, DENIED)


def test_backups_stay_within_the_grants(secure: SecureCluster, tmp_path: Path) -> None:
    secure.ask("backup", "create", str(tmp_path), "--prefix", "app/", "--no-cursor")
    for store in STORES:
        api_of(secure, "root", store).until("backups", lambda it: column(it["chains"], "location") == [str(tmp_path)])
    assert api_of(secure, "hold").complete("backups")["chains"] == []


def test_a_keyspace_is_hidden_from_a_reader_of_all_other_keys(secure: AccountsCluster, tmp_path: Path) -> None:
    keyspace = int(secure.ask("keyspace", "create", "shop")[0]["id"])
    secure.ask("--keyspace", "shop", "txn", "put", "k", "hidden")
    for user in ("shopper", "reader"):
        secure.add_account(user, "hold")
    for space in ("raw", "txn"):
        secure.ask("role", "grant", "shopper", "read", "--keyspace", "shop", "--space", space, "--prefix", "")
    secure.grant("reader", "read", b"")
    cursor = secure.ask("--keyspace", "shop", "backup", "create", str(tmp_path))["cursor"]
    shopper, reader = api_of(secure, "shopper"), api_of(secure, "reader")
    shopper.until("backups", lambda it: column(it["chains"], "location") == [str(tmp_path)])
    shopper.until("feeds", lambda it: column(it["cursors"], "name") == [cursor])
    assert str(tmp_path) not in column(reader.complete("backups")["chains"], "location")
    assert reader.complete("feeds")["cursors"] == []
    assert reader.until("keys?prefix=x")["pairs"] == []
    assert reader.get(f"keys/value?key=0x78{keyspace:06x}6b").status != 200
    secure.ask("feed", "delete-cursor", cursor)
    shopper.until("feeds", lambda it: not it["cursors"])


def test_only_administrators_see_changes_of_users(secure: SecureCluster) -> None:
    change = '"root" gave role "tenant" to user "tenant"'
    api_of(secure, "admin", 2).until("events?limit=500", lambda it: change in column(it["events"], "text"))
    monitor = api_of(secure, "monitor", 2)
    assert "tenant" not in json.dumps(monitor.complete("events?limit=500&grouped=true"))
    assert monitor.get("events?kind=security").error == (403, DENIED)


def test_transactions_and_cursors_stay_within_the_grants(secure: SecureCluster) -> None:
    root, tenant = api_of(secure, "root"), api_of(secure, "tenant")
    commit = int(secure.ask("txn", "apply", "put", "app/both", "1", "put", "both", "2")["commit_ts"])
    command = [os.environ["CRIBWORK"], "--endpoints", secure.endpoints, "--output", "json", *secure.certs_flags()]
    command += f"feed follow --cursor api --prefix both --after {commit - 1} --until {commit}".split()
    feed = run(command, secure.directory / "feed.log")
    (start,) = (json.loads(line)["start_ts"] for line in feed.splitlines() if '"start_ts"' in line)

    whole = root.until(f"txns/{start}", lambda it: it["committed"] == 2)
    assert (whole["state"], whole["commit_ts"]) == ("committed", str(commit))
    for path in (f"txns/{start}", f"txns/{start}?key=app/both"):
        assert column(tenant.until(path)["records"], "key") == ["app/both"]
    assert tenant.get(f"txns/{start}?key=both").error == (403, DENIED)

    (cursor,) = root.until("feeds", lambda it: it["cursors"] and it["gc"] and it["gc"]["holds"])["cursors"]
    assert (cursor["name"], cursor["kind"], column(cursor["spans"], "start")) == ("api", "feed", ["both"])
    hidden = api_of(secure, "hold").complete("feeds")
    assert (hidden["cursors"], hidden["gc"]) == ([], None)
    secure.ask("feed", "delete-cursor", "api")


def test_changes_are_made_and_audited_as_the_user(secure: SecureCluster) -> None:
    admin, operator = api_of(secure, "admin"), api_of(secure, "operate")
    (role,) = (it for it in admin.until("users")["roles"] if it["name"] == "tenant")
    assert "write txn prefix app/" in column(role["rights"], "description")

    change = {"key": "merge_after", "value": "7h"}
    assert operator.post("config", change).error == (403, DENIED)
    assert admin.post("config", change | {"value": "soon"}).status == 400
    wait_for("the setting to change", lambda: admin.post("config", change).status == 200)
    assert column(secure.ask("config", "get", "merge_after"), "value") == ["7h"]

    wait_for("the drain", lambda: operator.post("nodes/3/drain", {}).json().get("done"))
    operator.until("nodes", lambda it: it["nodes"][2]["state"] == "draining")
    wait_for("the undo", lambda: operator.post("nodes/3/drain", {"undo": True}).status == 200)
    path, to = f"ranges/{secure.range_of(b'a')['id']}", "2" if secure.leader_of(b"a") == 1 else "1"
    wait_for(
        "the transfer",
        lambda: (
            operator.post(f"{path}/transfer-leader", {"store": to}).status == 200
            and operator.until(f"{path}/log")["leader_store"] == to
        ),
    )

    lines = map(json.loads, (secure.directory / "node1/audit.log").read_text().splitlines())
    audited = {(it["user"], it["call"].split("/")[-1]) for it in lines if it["outcome"] == "started"}
    assert audited >= {("admin", "Config"), ("operate", "Drain"), ("operate", "TransferLeader")}


def test_a_hung_node_and_a_lost_quorum_are_explained(cluster: Cluster) -> None:
    hung = cluster.placement_leader()
    own, other = (store for store in STORES if store != hung)
    api, ids = api_of(cluster, store=own), [str(it["id"]) for it in cluster.ask("ranges")]
    path = f"ranges/{cluster.range_of(b'k')['id']}"
    before = api.complete(f"{path}/log")

    cluster.nodes[hung].send(signal.SIGSTOP)
    for route in ("status", "nodes", "events", "series", "txns", f"{path}/log"):
        api.until(route, lambda it: missing(it) == [str(hung)])
    api.until("status", lambda it: it["verdict"] == "degraded")
    cluster.endpoints = cluster.addresses[own]
    cluster.ask("kv", "put", "k", "v")
    index = max(column(replicas(before), "last_index"))
    log = api.until(f"{path}/log", lambda it: sum(one["applied_index"] > index for one in replicas(it)) == 2)
    lane = log["lanes"][hung - 1]
    assert (lane["missing"], log["meta"]["stale"]) == (True, True)
    assert lane["replica"]["id"] == before["lanes"][hung - 1]["replica"]["id"]

    cluster.stop(other)
    gone = sorted([str(hung), str(other)])
    status = api.until("status", lambda it: missing(it) == gone and "no_quorum" in column(it["problems"], "kind"))
    assert status["verdict"] == "unavailable"
    assert "cribwork store recover" in status["problems"][0]["hint"]
    api.until("nodes", lambda it: [node["store"] for node in it["nodes"] if node["state"] == "down"] == gone)
    ranges = api.until("ranges", lambda it: it["source"] == "nodes" and missing(it) == gone)
    assert column(ranges["ranges"], "id") == ids
    api.until(path, lambda it: it["source"] == "nodes")
    api.until(f"{path}/log", lambda it: len(it["lanes"]) == 3 and missing(it) == gone)
    assert {api.get(route).status for route in OVERVIEWS} == {200}
    assert api.get("explain?store=1").error == (503, "CW-CONSOLE-UNAVAILABLE")


def test_polling_wakes_no_idle_range(cluster: Cluster) -> None:
    api, range_id = api_of(cluster), cluster.range_of(b"k")["id"]
    log = f"ranges/{range_id}/log"
    cluster.ask("kv", "put", "k", "v")
    cluster.ask("config", "set", "cold_after", "1s")

    def activity() -> list[str]:
        """Each replica that wakes changes the first metric, and the second when it quiesces again."""
        text = "".join(web_of(cluster, store).get("/metrics").body.decode() for store in STORES)
        found = re.findall(r"^cribwork_raft_(?:live_replicas|gone_cold_total)\b.*", text, re.MULTILINE)
        assert len(found) == 2 * len(STORES)
        return found

    def is_quiesced(body: Any) -> bool:
        return column(replicas(body), "quiesced") == [True] * 3

    def a_round_wakes_nothing() -> bool:
        api.until(log, is_quiesced)
        before, started = activity(), api.complete("status")["meta"]["time_ms"]
        for route in (*OVERVIEWS, "ranges", f"ranges/{range_id}", f"explain?range={range_id}", log):
            # A cached response would prove nothing.
            api.until(route, lambda it: it["meta"]["time_ms"] - it["meta"]["age_ms"] > started)
        return is_quiesced(api.complete(log)) and activity() == before

    # The balancer may wake a range during one round. If polling did, no round would pass.
    wait_for("a round of polls that wakes no range", a_round_wakes_nothing)
