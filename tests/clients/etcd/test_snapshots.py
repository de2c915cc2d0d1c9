"""Snapshot files between Cribwork and real etcd, both of version 3.4 and of the current one."""

import base64
import gzip
import json
import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import CommandFailed
from harness.etcd import (
    CURRENT_ETCD,
    CURRENT_ETCDCTL,
    DEBIAN_ETCD,
    DEBIAN_ETCDCTL,
    SNAPSHOT_TOOLS,
    Endpoints,
    EtcdCluster,
    Etcdctl,
    Gateway,
    GatewayError,
    encode,
    running_etcd,
    running_etcd_cluster,
)
from harness.process import Process, installed, run
from harness.wait import wait_for
from tls.secure import cert, issue

ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}
ETCDCTL = {DEBIAN_ETCD: DEBIAN_ETCDCTL, CURRENT_ETCD: CURRENT_ETCDCTL}
both_versions = pytest.mark.parametrize("etcd", list(ETCDCTL), ids=["3.4", "current"])


@pytest.fixture
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path_factory.mktemp("node"), stores=[1]) as started:
        yield started


def put(key: str | bytes, value: str | bytes, lease: int = 0) -> dict[str, object]:
    return {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}


def fill(endpoints: Endpoints) -> None:
    """Write a history with overwrites, deletions, leases and a compaction. Its last revision deletes `gone`."""
    gateway, chance = Gateway(endpoints), random.Random(1)
    for lease in (7, 8, 2**63 - 2):
        gateway.call("lease/grant", ID=lease, TTL=3000 + lease % 10)
    for turn in range(12):
        sizes = {f"k/{number}": chance.choice([0, 9, 300, 5000]) for number in chance.sample(range(900), 100)}
        gateway.call("kv/txn", success=[put(key, chance.randbytes(size), turn % 2 * 7) for key, size in sizes.items()])
        gateway.call("kv/deleterange", key=encode(f"k/{turn}1"), range_end=encode(f"k/{turn}3"))
        if turn == 5:
            gateway.call("kv/compaction", revision=gateway.revision())
    gateway.put(b"\0\xff" * 4000, chance.randbytes(1 << 20), lease=2**63 - 2)
    gateway.put("gone", "soon")
    gateway.call("kv/deleterange", key=encode("gone"))


def content(endpoints: Endpoints) -> tuple[Any, Any]:
    """Return all pairs with their revisions, and each lease's granted time and keys."""
    gateway, leases = Gateway(endpoints), {}
    for listed in gateway.call("lease/leases").get("leases", []):
        lease = gateway.call("lease/timetolive", ID=listed["ID"], keys=True)
        leases[lease["ID"]] = (lease["grantedTTL"], sorted(lease.get("keys", [])))
    return gateway.call("kv/range", **ALL_KEYS).get("kvs", []), leases


def save(endpoints: Endpoints, file: Path, etcd: str = CURRENT_ETCD, *flags: str) -> Path:
    Etcdctl(endpoints, *flags, binary=ETCDCTL[etcd])("snapshot", "save", file)
    return file


def checked_revision(file: Path, etcd: str) -> int:
    """Run `snapshot status`, which includes bbolt's check of all pages."""
    status = run([installed(SNAPSHOT_TOOLS[etcd]), "snapshot", "status", "-wjson", file], file.with_suffix(".log"))
    return int(json.loads(status.splitlines()[-1])["revision"])


@both_versions
def test_etcd_starts_from_a_snapshot(etcd: str, node: EtcdCluster, tmp_path: Path) -> None:
    fill(node.etcd())
    file, revision = save(node.etcd(), tmp_path / "snapshot.db", etcd), Gateway(node.etcd()).revision()
    assert checked_revision(file, etcd) == revision
    with running_etcd(tmp_path, binary=etcd, snapshot=file) as copy:
        gateway = Gateway(copy)
        assert (content(copy), gateway.revision()) == (content(node.etcd()), revision)
        with pytest.raises(GatewayError, match="compacted"):
            gateway.get("gone", revision=revision - 1)
        with Process(Etcdctl(copy).command("watch", "gone", f"--rev={revision}"), tmp_path / "watch.log") as watch:
            wait_for("the deletion of the last revision", lambda: "DELETE" in watch.output())
        # bbolt now rewrites and frees the file's pages.
        gateway.call("lease/revoke", ID=7)
        gateway.call("kv/compaction", revision=gateway.put("new", "key"), physical=True)
        assert checked_revision(save(copy, tmp_path / "later.db", etcd), etcd) == revision + 2


@both_versions
def test_an_empty_namespace_moves_out_and_in(etcd: str, node: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path, binary=etcd, snapshot=save(node.etcd(), tmp_path / "out.db", etcd)) as copy:
        assert node.ask("etcd", "import", save(copy, tmp_path / "in.db", etcd))["keys"] == 0
        assert Gateway(copy).put("first", "key") == 2


@both_versions
def test_a_snapshot_and_a_members_file_are_imported(etcd: str, node: EtcdCluster, tmp_path: Path) -> None:
    member = tmp_path / "etcd/member/snap/db"
    with running_etcd(tmp_path, binary=etcd) as source:
        fill(source)
        expected, revision = content(source), Gateway(source).revision()
        file = save(source, tmp_path / "snapshot.db", etcd)
        # etcd 3.4 now keeps no row of its last revision.
        Gateway(source).call("kv/compaction", revision=revision, physical=True)
        with pytest.raises(CommandFailed, match="a running etcd is using it"):
            node.ask("etcd", "import", member)
    report = node.ask("etcd", "import", file)
    assert (report["source_revision"], report["revision"], report["compared"]) == (revision, revision + 1, True)
    assert content(node.etcd()) == expected
    assert node.ask("etcd", "import", "--from", file) == report | {"resumed": True}
    with pytest.raises(CommandFailed, match="CW-BACKUP-NAMESPACE-USED"):
        node.ask("etcd", "import", member)
    report = node.ask("etcd", "import", member, "--replace")
    assert (report["source_revision"], content(node.etcd())) == (revision, expected)

    file = save(node.etcd(), tmp_path / "back.db", etcd)
    assert checked_revision(file, etcd) == report["revision"]
    with running_etcd(node.directory, binary=etcd, snapshot=file) as back:
        assert (content(back), Gateway(back).revision()) == (expected, report["revision"])


def test_a_file_with_a_bumped_revision_is_imported(node: EtcdCluster, tmp_path: Path) -> None:
    revision = Gateway(node.etcd()).put("a", "1")
    restore = ["snapshot", "restore", "--bump-revision=1000", "--mark-compacted", f"--data-dir={tmp_path / 'etcd'}"]
    run([installed(SNAPSHOT_TOOLS[CURRENT_ETCD]), *restore, save(node.etcd(), tmp_path / "a.db")], tmp_path / "log")
    report = node.ask("etcd", "import", tmp_path / "etcd/member/snap/db", "--namespace=copy")
    assert (report["source_revision"], report["keys"]) == (revision + 1000, 1)


def test_a_bad_file_changes_nothing(node: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as source:
        Gateway(source).put("a" * 2000, "precious")
        good = save(source, tmp_path / "good.db").read_bytes()
        Gateway(source).put("z" * 9000, "")
        long_key = save(source, tmp_path / "long.db").read_bytes()
    revision, file = Gateway(node.etcd()).put("kept", "value"), tmp_path / "bad.db"
    node.ask("config", "set", "etcd_index_max", "1KiB")
    wait_for("the quota", lambda: node.ask("etcd", "list")[0]["quota_bytes"] == 1024)
    for words, data in [
        ("it is empty", b""),
        ("no bbolt header", b"key,value\n" * 1000),
        ("compressed", gzip.compress(good)),
        ("truncated", good[:8192]),
        ("truncated", good[:-1]),
        ("does not match its SHA-256", good.replace(b"precious", b"previous")),
        ("damaged", good[:8192] + bytes(len(good) - 8192 - 32)),
        ("has 9000 bytes", long_key),
        ("etcd_index_max is 1024", good),
    ]:
        file.write_bytes(data)
        with pytest.raises(CommandFailed, match=words):
            node.ask("etcd", "import", file, "--replace")
    for words, path in [("not a regular file", tmp_path), ("No such file", tmp_path / "missing.db")]:
        with pytest.raises(CommandFailed, match=words):
            node.ask("etcd", "import", path, "--replace")
    assert (Gateway(node.etcd()).get("kept"), Gateway(node.etcd()).revision()) == (b"value", revision)


def test_a_follower_sends_one_revision_while_keys_are_deleted(cluster: EtcdCluster, tmp_path: Path) -> None:
    follower = cluster.etcd(cluster.etcd_leader() % 3 + 1)
    gateway, file = Gateway(follower), tmp_path / "snapshot.db"
    # Each value gets its own leaf, so the file has a tree of three levels.
    for turn in range(8):
        gateway.call("kv/txn", success=[put(f"{number}/{turn}", random.randbytes(30_000)) for number in range(40)])
    expected = content(follower)
    with closing(gateway.connect()) as connection:
        connection.request("POST", "/v3/maintenance/snapshot", b"{}")
        response = connection.getresponse()
        first = response.readline()
        gateway.call("kv/deleterange", **ALL_KEYS)
        gateway.call("kv/compaction", revision=gateway.put("later", ""), physical=True)
        pieces = [json.loads(line)["result"] for line in [first, *response]]
    blobs = [base64.b64decode(piece["blob"]) for piece in pieces]
    assert int(pieces[0]["remaining_bytes"]) == sum(map(len, blobs[1:-1]))
    file.write_bytes(b"".join(blobs))
    with running_etcd(tmp_path, snapshot=file) as copy:
        assert content(copy) == expected
        Gateway(copy).call("kv/deleterange", **ALL_KEYS)
        Gateway(copy).call("kv/compaction", revision=Gateway(copy).put("later", ""), physical=True)


def check_users(endpoints: Endpoints, directory: Path) -> None:
    app, root = Etcdctl(endpoints, "--user=app:sesame"), Etcdctl(endpoints, "--user=root:secret")
    app("put", "app/key", "value")
    assert root("user", "list").split() == ["app", "certified", "root"]
    assert "permission denied" in app.attempt("put", "shared", "value").stderr
    assert app("get", "shared") == ""
    assert "permission denied" in app.attempt("snapshot", "save", directory / "refused.db").stderr
    assert "user name is empty" in Etcdctl(endpoints).attempt("get", "app/key").stderr
    assert Etcdctl(endpoints).attempt("snapshot", "save", directory / "refused.db").returncode != 0
    assert "authentication failed" in Etcdctl(endpoints, "--user=app:wrong").attempt("get", "app/key").stderr


@both_versions
def test_users_and_roles_move_in_and_out(etcd: str, node: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path, ["--bcrypt-cost=4"], etcd) as source:
        for command in [
            "user add root:secret",
            "user add app:sesame",
            "user add certified --no-password",
            "role add app",
            "role grant-permission app read shared",
            "role grant-permission app readwrite app/ --prefix",
            "user grant-role app app",
            "user grant-role root root",
            "auth enable",
        ]:
            Etcdctl(source)(*command.split())
        file = save(source, tmp_path / "in.db", etcd, "--user=root:secret")
        live = ["etcd", "import", "--namespace=live", f"--from={source.urls}", "--from-user=root:secret"]
        output = run([os.environ["CRIBWORK"], "--endpoints", node.endpoints, "--timeout=3m", *live], tmp_path / "log")
        assert "the source has users, which are not copied" in output
    report = node.ask("etcd", "import", file)
    assert (report["users"], report["auth_enabled"]) == (3, True)
    check_users(node.etcd(), tmp_path)
    file = save(node.etcd(), tmp_path / "out.db", etcd, "--user=root:secret")
    with running_etcd(node.directory, binary=etcd, snapshot=file) as back:
        check_users(back, tmp_path)


def test_a_save_needs_the_right_to_read_all_keys(tmp_path: Path) -> None:
    with running_etcd_cluster(tmp_path, issue(tmp_path / "certs"), stores=[1]) as node:
        for user, prefix in [("whole", "default/"), ("part", "default/a")]:
            cert(tmp_path / "certs", "user", user)
            node.ask("user", "create", user)
            node.ask("role", "create", user)
            node.ask("role", "grant", user, "read", "--space=etcd", f"--prefix={prefix}")
            node.ask("user", "grant", user, user)
        node.ask("config", "set", "auth", "on")
        part, file = Etcdctl(node.etcd().as_user("part")), tmp_path / "snapshot.db"
        wait_for("rights to be checked", lambda: "permission denied" in part.attempt("get", "b").stderr)
        assert "permission denied" in part.attempt("snapshot", "save", file).stderr
        assert checked_revision(save(node.etcd().as_user("whole"), file), CURRENT_ETCD) == 0
        wait_for("the warning", lambda: "a snapshot lacks the cluster's users" in node.nodes[1].output())
