"""TLS, rights, quotas and keyspaces, behind a balancer."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import cribwork
import pytest
from cribwork import AsyncClient, Change, Client, OneShot, Span, Tls

from backup.site import SecureSite
from gateway.drivers import Stage, with_each_client
from harness.balancer import balanced
from harness.cluster import STEADY, started
from harness.wait import PATIENCE
from tls.secure import issue


class Site(NamedTuple):
    cluster: SecureSite
    address: str

    def client(self, user: str, keyspace: str | None = None) -> Client:
        return Client(
            self.address, keyspace=keyspace, tls=Tls.from_directory(self.cluster.files, user), timeout=PATIENCE
        )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    cluster = SecureSite(tmp_path_factory.mktemp("secure"))
    with started(cluster, flags=STEADY), balanced(cluster) as address:
        cluster.enrol("app", [("write", "txn", b"app/"), ("read", "txn", b"public/")])
        for keyspace in ("shop", "other"):
            cluster.ask("keyspace", "create", keyspace)
        cluster.ask("role", "grant", "app", "write", "--keyspace", "shop", "--space", "txn", "--prefix", "")
        cluster.ask("config", "set", "auth", "on")
        yield Site(cluster, address)


def test_a_user_works_within_its_rights(site: Site) -> None:
    with site.client("root") as root, site.client("app") as app:
        root.run(lambda tx: tx.put("public/price", 7))
        app.run(lambda tx: tx.put("app/total", sum(int(value) for _, value in tx.scan("public/"))))
        assert int(app.apply(OneShot().get("public/price"))["public/price"]) == 7
        assert root.snapshot().get_int("app/total") == 7

    async def read() -> int:
        async with AsyncClient(site.address, tls=Tls.from_directory(site.cluster.files, "app")) as db:
            return await db.snapshot().get_int("app/total")

    assert asyncio.run(read()) == 7


FORBIDDEN: dict[str, Callable[[Client], object]] = {
    "get": lambda db: db.snapshot().get("secret"),
    "scan": lambda db: list(db.snapshot().scan(Span("app/", "b"))),
    "commit": lambda db: db.run(lambda tx: tx.put("app/half", 1).put("public/half", 1)),
    "apply": lambda db: db.apply(OneShot().put("app/half", 1).add("public/half", 1)),
    "follow": lambda db: db.follow(),
}


@pytest.mark.parametrize("call", FORBIDDEN)
def test_a_call_beyond_the_rights_changes_nothing(site: Site, call: str) -> None:
    for user, keyspace in [("app", None), ("app", "other")]:
        with site.client(user, keyspace) as db, pytest.raises(cribwork.Denied, match="app") as denied:
            FORBIDDEN[call](db)
        assert (denied.value.code, bool(denied.value.hint)) == ("CW-AUTH-DENIED", True)
        with site.client("root", keyspace) as root:
            assert root.snapshot().get_many(["app/half", "public/half"]) == [None, None]


def test_both_sides_need_a_trusted_certificate(site: Site, tmp_path: Path) -> None:
    ours, foreign = site.cluster.files, issue(tmp_path / "certs")
    for tls in [
        None,
        Tls(foreign / "ca.crt", ours / "user.root.crt", ours / "user.root.key"),
        Tls(ours / "ca.crt", foreign / "user.root.crt", foreign / "user.root.key"),
        Tls.from_directory(ours, "root", server_name="other.invalid"),
        Tls.from_directory(ours, "anonymous"),
    ]:
        with Client(site.address, tls=tls, timeout=0.5) as db, pytest.raises(cribwork.Error) as failed:
            db.apply(OneShot().put("intruder", 1))
        assert not isinstance(failed.value, cribwork.OutcomeUnknown)
    with site.client("root") as root:
        assert root.snapshot().get("intruder") is None


def test_a_new_connection_reads_the_certificate_again(site: Site, tmp_path: Path) -> None:
    certs = shutil.copytree(site.cluster.files, tmp_path / "certs")
    with Client(site.address, tls=Tls.from_directory(certs, "app"), timeout=PATIENCE) as db:
        (certs / "user.app.key").unlink()
        with pytest.raises(cribwork.DeadlineExceeded, match=r"user\.app\.key"):
            db.snapshot(timeout=0.2).get("secret")
        for kind in ("crt", "key"):
            shutil.copy(certs / f"user.root.{kind}", certs / f"user.app.{kind}")
        assert db.snapshot().get("secret") is None


def test_a_relative_path_to_certificates_survives_a_change_of_directory(site: Site, tmp_path: Path) -> None:
    def scenario(stage: Stage) -> None:
        shutil.copytree(site.cluster.files, stage.directory / "certs")
        client = stage.client(site.address, certs="certs")
        client.succeeds("chdir", key="/")
        client.succeeds("add")

    with_each_client(scenario, site.cluster, tmp_path)


def test_a_client_waits_for_its_quota(site: Site) -> None:
    site.cluster.enrol("slow", [("write", "txn", b"slow/")])
    site.cluster.ask("user", "quota", "slow", "--rate", 2)
    with site.client("slow") as db:
        for _ in range(5):
            db.run(lambda tx: tx.add("slow/count", 1))
        assert db.snapshot().get_int("slow/count") == 5


def test_a_keyspace_has_its_own_keys_and_feed(site: Site) -> None:
    with site.client("app", "shop") as shop, site.client("root", "other") as other, site.client("root") as outside:
        feed = shop.follow()
        for neighbour in (other, outside):
            neighbour.run(lambda tx: tx.put("item", "theirs"))
        shop.run(lambda tx: tx.put("item", len(list(tx.scan()))).put(b"\xff", "last"))
        shop.apply(OneShot(receipt="receipt").add("item", 5))
        assert site.cluster.ask("--keyspace", "shop", "txn", "get", "item")["value"] == "5"
        assert [key for key, _ in shop.snapshot().scan(reverse=True)] == [b"\xff", b"receipt", b"item"]
        assert [it.snapshot().get("item") for it in (other, outside)] == [b"theirs", b"theirs"]
        assert next((it.key, it.value) for it in feed if isinstance(it, Change)) == (b"item", b"0")
        changes = (it.key for it in shop.follow(after=feed.position) if isinstance(it, Change))
        assert [next(changes) for _ in range(3)] == [b"\xff", b"item", b"receipt"]


@pytest.mark.parametrize("call", FORBIDDEN)
def test_an_unknown_keyspace_is_reported(site: Site, call: str) -> None:
    with site.client("root", "absent") as db, pytest.raises(cribwork.KeyspaceNotFound):
        FORBIDDEN[call](db)
