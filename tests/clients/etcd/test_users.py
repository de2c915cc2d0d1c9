"""The users, roles and passwords that a namespace has of its own."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from feed.commands import command
from harness.cluster import CommandFailed
from harness.etcd import (
    Endpoints,
    EtcdCluster,
    Etcdctl,
    Gateway,
    GatewayError,
    encode,
    running_etcd,
    running_etcd_cluster,
)
from harness.ports import free_address
from harness.process import run
from harness.wait import wait_for
from tls.secure import cert, issue

NO_USER, DENIED, BAD_TOKEN = "user name is empty", "permission denied", "invalid auth token"
# The caller, the path and the fields of a call. A login gives its caller the token.
Step = tuple[str, str, dict[str, Any]]


def keys(key: str, end: str = "") -> dict[str, Any]:
    return {"key": encode(key), "range_end": encode(end)}


def permit(kind: str, key: str, end: str = "") -> dict[str, Any]:
    return {"name": "app", "perm": {"permType": kind, **keys(key, end)}}


def outcome(gateway: Gateway, path: str, **fields: object) -> Any:
    """Return a response without its header, or the code and the text of an error."""
    try:
        return {name: value for name, value in gateway.call(path, **fields).items() if name != "header"}
    except GatewayError as error:
        body = json.loads(error.body)
        return body["code"], body["message"]


def refuses(gateway: Gateway, text: str, key: str = "a/k", **fields: object) -> None:
    with pytest.raises(GatewayError, match=text):
        gateway.get(key, **fields)


def protect(gateway: Gateway) -> Gateway:
    """Add root, and alice with rights on `a/`. Enable authentication, and return root's client."""
    gateway.put("a/k", "v")
    gateway.call("auth/role/add", name="app")
    gateway.call("auth/role/grant", **permit("READWRITE", "a/", "a0"))
    for user, role in (("root", "root"), ("alice", "app")):
        gateway.call("auth/user/add", name=user, password="secret")
        gateway.call("auth/user/grant", user=user, role=role)
    gateway.call("auth/enable")
    return gateway.log_in("root", "secret")


def wait_for_warnings(cluster: EtcdCluster, *expected: tuple[str, str]) -> None:
    def found() -> set[tuple[str, str]]:
        warnings = cluster.ask("health", "--wait")["warnings"]
        return {(it["kind"], it["subject"]) for it in warnings if it["kind"] in ("open_port", "plaintext_passwords")}

    wait_for(f"the warnings {expected}", lambda: found() == set(expected))


def setting_up() -> Iterator[Step]:
    calls: list[tuple[str, dict[str, Any]]] = [
        *((path, {}) for path in ("user/list", "role/list", "status", "enable", "disable", "user/add", "role/add")),
        ("authenticate", {"name": "root", "password": "one"}),
        *(("user/add", {"name": name, "password": "one"}) for name in ("root", "root", "alice", "node", "a b/é")),
        ("user/add", {"name": "certified", "options": {"no_password": True}}),
        ("enable", {}),
        ("user/grant", {"user": "alice", "role": "app"}),
        ("role/grant", permit("READ", "r")),
        *(("role/add", {"name": name}) for name in ("app", "app")),
        *(("user/grant", {"user": user, "role": "root"}) for user in ("root", "root", "a b/é", "nobody")),
        *(("user/grant", {"user": user, "role": "app"}) for user in ("root", "alice")),
        ("role/get", {"role": "root"}),
        ("role/add", {"name": "root"}),
        ("role/grant", {"name": "app"}),
        *(("role/grant", permit("READWRITE", *span)) for span in ("ab", "bc", "rs", "z\0", "k", "ba", "aa")),
        ("role/grant", permit("READ", "r", "s")),
        ("role/grant", permit("WRITE", "w", "x")),
        ("role/revoke", {"role": "app", **keys("a", "c")}),
        ("enable", {}),
    ]
    yield from (("", f"auth/{path}", fields) for path, fields in calls)
    for name in ("root", "alice", "node", "a b/é", "nobody"):
        yield from ((name, "auth/authenticate", {"name": name, "password": it}) for it in ("wrong", "one"))
    yield "root", "lease/grant", {"ID": 1, "TTL": 3600}
    yield "root", "kv/put", {"key": encode("foreign"), "lease": 1}


def using(who: str) -> Iterator[Step]:
    for span in ("ac", "ad", "k", "kl", "r", "wx", "z\0", "\0\0"):
        yield who, "kv/range", keys(*span)
        for previous in (False, True):
            put = {"key": encode(span[0]), "prev_kv": previous}
            yield who, "kv/put", put
            yield who, "kv/deleterange", {**keys(*span), "prev_kv": previous}
            yield who, "kv/txn", {"failure": [{"request_txn": {"success": [{"request_put": put}]}}]}
        yield who, "kv/txn", {"compare": [{**keys(*span), "version": 0}]}
    yield who, "kv/put", {"key": encode("a"), "lease": 1}
    yield who, "lease/revoke", {"ID": 1}
    yield who, "lease/timetolive", {"ID": 1, "keys": True}
    yield who, "lease/grant", {"ID": 2, "TTL": 3600}
    yield who, "lease/revoke", {"ID": 2}
    yield who, "kv/compaction", {"revision": 2}
    yield from ((who, path, {}) for path in ("maintenance/defragment", "auth/user/list", "auth/role/list"))
    yield who, "maintenance/alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE"}
    for user, role in (("alice", "app"), ("root", "root")):
        yield who, "auth/user/get", {"name": user}
        yield who, "auth/role/get", {"role": role}
    yield who, "auth/user/changepw", {"name": "alice", "password": "two"}


def tearing_down() -> Iterator[Step]:
    yield "alice", "kv/range", keys("a")
    yield from (("alice", "auth/authenticate", {"name": "alice", "password": it}) for it in ("one", "two"))
    for path, fields in (("role/delete", {"role": "app"}), ("user/delete", {"name": "alice"})):
        yield "root", f"auth/{path}", fields
        yield "root", "auth/user/get", {"name": "alice"}
        yield "alice", "kv/range", keys("a")
    for _ in range(3):
        yield "root", "auth/user/revoke", {"name": "root", "role": "root"}
        yield "root", "auth/role/delete", {"role": "root"}
        yield "root", "auth/user/delete", {"name": "root"}
        yield "root", "auth/disable", {}
        yield "alice", "kv/range", keys("a")


def test_every_node_answers_as_etcd_does(cluster: EtcdCluster, tmp_path: Path) -> None:
    steps = [*setting_up(), *(step for who in ("", "node", "alice", "a b/é") for step in using(who)), *tearing_down()]

    def play(*nodes: Endpoints) -> Iterator[Any]:
        tokens: dict[str, str] = {}
        for number, (who, path, fields) in enumerate(steps):
            token = "" if path == "auth/authenticate" else tokens.get(who, "")
            answer = outcome(Gateway(nodes[number % len(nodes)], token=token), path, **fields)
            if "token" in answer:
                tokens[who] = answer.pop("token")
            yield answer

    with running_etcd(tmp_path, ["--bcrypt-cost=4"]) as real:
        answers = list(zip(steps, play(real), play(*map(cluster.etcd, cluster.nodes)), strict=True))
    assert [each for each in answers if each[1] != each[2]] == []


def test_changes_reach_other_nodes_and_hold_without_a_quorum(tmp_path: Path) -> None:
    with running_etcd_cluster(tmp_path) as cluster:
        leader = cluster.etcd_leader()
        follower, third = (store for store in cluster.nodes if store != leader)
        root = protect(Gateway(cluster.etcd(leader)))
        roots = [Gateway(cluster.etcd(store), token=root.token) for store in cluster.nodes]
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(lambda number: roots[number % 3].call("auth/role/add", name=str(number)), range(18)))
        assert len(root.call("auth/role/list")["roles"]) == 19

        alice = Gateway(cluster.etcd(follower)).log_in("alice", "secret")
        with closing(alice.connect()) as watch:
            body = json.dumps({"create_request": keys("a/k")})
            watch.request("POST", "/v3/watch", body, {"Authorization": alice.token})
            responses = (json.loads(line)["result"] for line in watch.getresponse())
            assert "canceled" not in next(responses)
            root.call("auth/role/grant", **permit("WRITE", "a/", "a0"))
            root.put("a/k", "hidden")
            assert next(responses)["cancel_reason"].endswith(DENIED)

        # The leader holds every change, and after its restart no copy of the users.
        for store in (leader, follower, third):
            cluster.stop(store)
        cluster.start(leader)
        cluster.nodes[leader].wait_until_listening(cluster.etcd_addresses[leader])
        stranger = Gateway(cluster.etcd(leader))
        wait_for("the node's status", lambda: "version" in outcome(stranger, "maintenance/status"))
        refuses(stranger, NO_USER, serializable=True)
        assert root.get("a/k", serializable=True)


def test_users_survive_a_restore_and_go_with_their_namespace(tmp_path: Path) -> None:
    address, older, newer = free_address(), str(tmp_path / "older"), str(tmp_path / "newer")
    with running_etcd_cluster(tmp_path, flags=["--etcd-namespace", f"copy={address}"], stores=(1,)) as cluster:
        source, copy = Gateway(cluster.etcd()), Gateway(Endpoints((address,)))
        source.put("a/k", "old")
        cluster.ask("backup", "create", older, "--no-cursor")
        wait_for_warnings(cluster)
        root = protect(source)
        plaintext = ("plaintext_passwords", "default")
        wait_for_warnings(cluster, plaintext, ("open_port", "gRPC port"), ("open_port", "copy"))
        assert outcome(copy, "auth/user/list") == {}
        cluster.ask("backup", "create", newer)
        root.call("auth/user/changepw", name="alice", password="changed")
        cluster.ask("backup", "create", newer)

        # The second backup has no users, and must not open the namespace either.
        for location, value in ((newer, b"v"), (older, b"old")):
            cluster.ask("restore", location, "--namespace", "default", "--as", "copy", "--replace")
            refuses(copy, NO_USER)
            alice = copy.log_in("alice", "changed")
            assert alice.get("a/k") == value
            refuses(alice, DENIED, "b")
            refuses(Gateway(Endpoints((address,)), token=root.token), BAD_TOKEN)
        deletion = run(command(cluster, "etcd", "delete", "copy"), cluster.directory / "delete.log")
        assert "no longer asks for their passwords" in deletion
        assert outcome(copy, "auth/user/list") == outcome(copy, "auth/role/list") == {}

        assert cluster.ask("etcd", "users", "default", "--disable-auth")["users"] == ["alice", "root"]
        source.call("auth/enable")
        refuses(root, BAD_TOKEN)
        assert Etcdctl(cluster.etcd(), "--user=alice:changed")("get", "a/k") == "a/k\nv\n"


def test_users_of_the_cluster_take_nothing_from_their_namesakes(tmp_path: Path) -> None:
    certs = issue(tmp_path / "certs")
    with running_etcd_cluster(tmp_path, certs, [], (1,)) as cluster:
        for user in ("alice", "ops"):
            cert(certs, "user", user)
        admin, alice, ops = (Gateway(cluster.etcd().as_user(it)) for it in ("root", "alice", "ops"))
        protect(admin)
        admin.call("auth/user/add", name="ops", password="secret")
        admin.call("auth/user/grant", user="ops", role="root")
        for line in (
            "config set auth on",
            "user create alice",
            "user create ops",
            "role create both",
            "user grant alice both",
            "role grant both write --space etcd --prefix default/b/",
        ):
            cluster.ask(*line.split())
        for key in ("a/k", "b/k"):
            alice.put(key, "v")
        refuses(alice, DENIED, "c/k")
        assert alice.call("auth/user/get", name="alice")["roles"] == ["app"]
        assert outcome(alice, "auth/user/add", name="eve")[1].endswith(DENIED)
        assert outcome(alice, "maintenance/transfer-leadership", targetID=1)[1].endswith(DENIED)
        ops.call("auth/user/delete", name="alice")
        ops.call("maintenance/defragment")
        assert ops.call("auth/user/list")["users"] == ["ops", "root"]
        refuses(alice, DENIED)
        assert alice.get("b/k") == b"v"


def test_an_etcd_root_has_no_right_in_a_cluster_that_uses_its_own(tmp_path: Path) -> None:
    certs, address, location = issue(tmp_path / "certs"), free_address(), str(tmp_path / "backup")
    with running_etcd_cluster(tmp_path, certs, ["--etcd-namespace", f"other={address}"], (1,)) as cluster:
        for line in (
            "config set tls required",
            "user create job",
            "role create job",
            "user grant job job",
            "role grant job hold",
            *(f"role grant job read --space {space} --prefix=" for space in ("raw", "txn", "etcd")),
            "config set auth on",
        ):
            cluster.ask(*line.split())
        for user in ("job", "alice"):
            cert(certs, "user", user)
        admin, job, alice, stranger = (Gateway(cluster.etcd().as_user(it)) for it in ("root", "job", "alice", None))
        assert admin.call("auth/user/list")["users"] == ["job", "root"]
        with pytest.raises(CommandFailed, match="admin"):
            cluster.ask("--user", "job", "etcd", "users", "default", "--own")
        cluster.ask("etcd", "users", "default", "--own")
        assert outcome(job, "auth/user/add", name="root")[1].endswith(DENIED)
        protect(admin)
        wait_for_warnings(cluster)

        root, other = stranger.log_in("root", "secret"), Endpoints((address,), certs, None)
        assert root.get("a/k") == alice.get("a/k") == job.get("a/k") == b"v"
        assert root.call("auth/user/list")["users"] == ["alice", "root"]
        refuses(stranger, NO_USER)
        refuses(alice, DENIED, "b")
        refuses(Gateway(other, token=root.token), BAD_TOKEN)
        refuses(Gateway(other.as_user("alice")), DENIED)
        refuses(Gateway(Endpoints(cluster.etcd().addresses), token=root.token), BAD_TOKEN)
        with pytest.raises(GatewayError, match="authentication failed"):
            Gateway(other).log_in("root", "secret")

        # A backup without the right admin has no hashes, and its restore is closed.
        omitted = cluster.ask("--user", "job", "backup", "create", location, "--no-cursor")["omitted"]
        assert ("namespace-users", "default") in [(it["kind"], it["name"]) for it in omitted]
        cluster.ask("restore", location, "--namespace", "default", "--as", "other")
        restored = cluster.ask("etcd", "users", "other")
        assert (restored["auth_enabled"], restored["users"]) == (True, [])

        cluster.ask("role", "grant", "job", "write", "--space", "etcd", "--prefix", "default/")
        with pytest.raises(CommandFailed, match="needs the right admin"):
            cluster.ask("--user", "job", "etcd", "delete", "default")
        assert root.get("a/k") == b"v"

        root.call("auth/disable")
        refuses(root, BAD_TOKEN)
        refuses(stranger, NO_USER)
        refuses(alice, DENIED)
        assert '"default/root"' in next(tmp_path.rglob("audit.log")).read_text()
