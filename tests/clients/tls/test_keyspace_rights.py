"""Rights in keyspaces, with `auth on`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import CommandFailed, started
from tls.secure import DENIED, SecureCluster, cert, issue

V1: tuple[str, ...] = ()
SHOP = ("--keyspace", "shop")
DEFAULT = ("--keyspace", "DEFAULT")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    """`old` and `job` may write all keys of V1, and `app` all keys of `shop`."""
    certs = issue(tmp_path_factory.mktemp("certs"))
    cluster = SecureCluster(tmp_path_factory.mktemp("cluster"), certs, stores=[1])
    with started(cluster):
        cluster.ask("keyspace", "create", "shop")
        for place in (V1, SHOP, DEFAULT):
            for api in ("kv", "txn"):
                cluster.ask(*place, api, "put", "k", "v")
        for user, place in {"old": V1, "job": V1, "app": SHOP}.items():
            cert(certs, "user", user)
            cluster.add_user(user)
            cluster.ask("role", "grant", user, "hold")
            for space in ("raw", "txn"):
                cluster.ask(*place, "role", "grant", user, "write", "--space", space, "--prefix", "")
        cluster.ask("config", "set", "auth", "on")
        yield cluster


def is_allowed(cluster: SecureCluster, user: str, *command: str) -> bool:
    try:
        cluster.ask("--user", user, *command)
    except CommandFailed as error:
        if DENIED not in str(error):
            raise
        return False
    return True


@pytest.mark.parametrize(
    "command", ["kv get k", "kv put k v", "kv scan", "txn get k", "txn put k v", "txn scan", "feed status"]
)
def test_a_grant_applies_only_where_it_was_given(cluster: SecureCluster, command: str) -> None:
    for user, own in {"old": V1, "app": SHOP}.items():
        allowed = [it for it in (V1, SHOP, DEFAULT) if is_allowed(cluster, user, *it, *command.split())]
        assert allowed == [own]


def test_only_an_administrator_changes_keyspaces(cluster: SecureCluster) -> None:
    assert is_allowed(cluster, "app", "keyspace", "list")
    assert not is_allowed(cluster, "app", "keyspace", "create", "more")
    assert not is_allowed(cluster, "app", "keyspace", "delete", "shop", "--yes")


def test_a_backup_of_one_keyspace_needs_the_rights_of_a_complete_one(cluster: SecureCluster, tmp_path: Path) -> None:
    for user in ("old", "app"):
        assert not is_allowed(cluster, user, *SHOP, "backup", "create", str(tmp_path / user))


def test_a_backup_records_that_it_may_not_read_keyspaces(cluster: SecureCluster, tmp_path: Path) -> None:
    def back_up(name: str, *place: str) -> tuple[str, int, int, bool]:
        backup = cluster.ask("--user", "job", *place, "backup", "create", str(tmp_path / name))
        is_omitted = any(it["kind"] == "keyspace" for it in backup["omitted"])
        return backup["kind"], backup["txn_rows"], backup["raw_rows"], is_omitted

    assert back_up("all") == ("full", 1, 1, True)
    cluster.ask("role", "grant", "job", "read", "--space", "keyspace", "--prefix", "")
    assert back_up("all") == ("full", 3, 3, False)
    assert back_up("shop", *SHOP) == ("full", 1, 1, False)
