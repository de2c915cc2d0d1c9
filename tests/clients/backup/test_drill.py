"""The disaster drill: a cluster with four applications is lost, and is restored by the steps of docs/backup.md."""

import json
import os
import random
import shutil
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from backup.interrupt import fill, kill_after
from backup.relay import Relay
from backup.s3 import Server
from backup.site import SecureSite, objects
from etcd.apiserver import ApiServer
from harness.cluster import STORES, CommandFailed, started
from harness.etcd import Etcdctl
from harness.process import Process
from harness.wait import wait_for
from juicefs.volume import NAME, Volume
from juicefs.webdav import WebDav
from tls.bank import BOUNDS, PREFIX, TELLER, LastingBank
from tls.secure import DENIED, query, user_files

CONSUMER = Path(__file__).parents[3] / "examples/feed_consumer.mjs"
URL = f"{Server.url}/drill"
PASSWORD = "password-of-the-auditor"
# Each user has a role of the same name, with these rights on keys.
RIGHTS = {
    "kubernetes": [("write", "etcd", b"default/")],
    "juicefs": [("write", "txn", b"m\xfd"), ("write", "raw", f"{NAME}/".encode())],
    TELLER: [("write", "txn", PREFIX)],
    "consumer": [("read", "txn", PREFIX)],
    "auditor": [("read", "etcd", b"default//registry/configmaps/")],
    "revoked": [("read", "txn", PREFIX)],
}
# Further keys, so that the backup has enough files to be killed among them.
BULK, BULK_BYTES = [b"bulk/%d" % number for number in range(8)], 4 << 20


class Site(SecureSite):
    """The cluster and its applications. New nodes get the addresses of the lost ones."""

    def volume(self) -> Volume:
        volume = Volume(self)
        volume.url += query({**user_files(self.files, "juicefs"), "gc-interval": "0"})
        return volume

    def consumer(self) -> Process:
        command: list[str | Path] = ["node", CONSUMER, self.directory / "copy.json", *self.options()]
        return Process([*command, "--user", "consumer", "--prefix", PREFIX.decode()], self.directory / "consumer.log")

    def copy(self, consumer: Process) -> dict[str, str]:
        """Return what a running consumer has stored."""
        consumer.check_running()
        file = self.directory / "copy.json"
        return dict(json.loads(file.read_text())["copy"]) if file.exists() else {}


def files(client: WebDav) -> dict[str, bytes]:
    return {name: client.read(f"/shop/{name}") for name in client.names("/shop")}


@dataclass(frozen=True)
class State:
    """What the cluster held at the backup's time."""

    objects: list[Any]
    pairs: list[Any]
    files: dict[str, bytes]
    txn: dict[str, str]
    policy: list[Any]
    # The last revision that Kubernetes saw, which is later.
    revision: int


def set_up_rights(site: Site) -> None:
    for user, rights in RIGHTS.items():
        site.enrol(user, rights)
    Etcdctl(site.etcd())("user", "passwd", "auditor", "--interactive=false", stdin=f"{PASSWORD}\n")
    site.ask("config", "set", "auth", "on")
    site.ask("config", "set", "gc_life_time", "25m")
    site.ask("--user", "revoked", "txn", "scan", "--prefix", PREFIX.decode())
    site.ask("cert", "revoke", "revoked")


def check_rights(site: Site) -> None:
    with pytest.raises(CommandFailed, match=r"(?i)revoked"):
        site.ask("--user", "revoked", "txn", "scan", "--prefix", PREFIX.decode())
    for user, *command in [("consumer", "txn", "put", "bank", "1"), (TELLER, "txn", "scan", "--prefix", "bulk/")]:
        with pytest.raises(CommandFailed, match=DENIED):
            site.ask("--user", user, *command)
    auditor = Etcdctl(site.etcd(None), f"--user=auditor:{PASSWORD}")
    assert "/registry/configmaps/shop/kept" in auditor("get", "/registry/configmaps/", "--prefix", "--keys-only")
    with pytest.raises(CommandFailed, match="permission denied"):
        auditor("get", "/registry/secrets/", "--prefix")
    with pytest.raises(CommandFailed, match="authentication failed"):
        Etcdctl(site.etcd(None), "--user=auditor:wrong")("get", "/registry/configmaps/shop/kept")


def create_data(server: ApiServer, client: WebDav) -> None:
    server.kubectl("create", "namespace", "shop")
    for name in ("kept", "changed", "deleted"):
        server.kubectl("--namespace=shop", "create", "configmap", name, "--from-literal=when=before")
    server.kubectl("--namespace=shop", "create", "secret", "generic", "token", "--from-literal=token=before")
    server.kubectl("--namespace=shop", "create", "deployment", "web", "--image=web")
    assert client.mkdir("/shop")
    for number in range(20):
        assert client.write(f"/shop/{number}", random.Random(number).randbytes(5_000 * number))


def change_data(site: Site, server: ApiServer, client: WebDav) -> None:
    """Make changes of each kind, which the restore must not have."""
    server.kubectl("--namespace=shop", "create", "configmap", "later")
    server.kubectl("--namespace=shop", "label", "configmap", "changed", "when=after")
    server.kubectl("--namespace=shop", "delete", "configmap", "deleted")
    assert client.write("/shop/later", b"later")
    assert client.write("/shop/1", b"overwritten")
    assert client.rename("/shop/2", "/shop/renamed")
    site.add_user("later")


def back_up(site: Site, relay: Relay, recipient: str) -> Any:
    create = ["backup", "create", URL, "--recipient", recipient]
    command = [os.environ["CRIBWORK"], *site.options(), "--timeout", "180s", *create]
    kill_after(command, site.directory / "killed.log", relay, 0.7 * BULK_BYTES)
    assert site.ask("backup", "list", URL) == []
    backup = site.ask(*create)
    assert min(backup["resumed_bytes"], backup["copied_bytes"]) > 0
    assert backup["omitted"] == []
    assert relay.faults["PUT"] > 0
    return backup


def work_and_back_up(site: Site, relay: Relay, recipient: str) -> State:
    volume = site.volume()
    storage = ["--storage", "tikv", "--bucket", site.endpoints + query(user_files(site.files, "juicefs"))]
    # The objects are in the cluster too. JuiceFS's check of them would need a scan without an end.
    volume.run("format", *storage, "--trash-days", "0", volume.url, NAME, env={"JFS_NO_CHECK_OBJECT_STORAGE": "1"})
    site.split(*BOUNDS, *BULK)
    fill(site, BULK, BULK_BYTES)
    with ExitStack() as applications:
        server, client = applications.enter_context(site.kubernetes()), applications.enter_context(volume.client())
        create_data(server, client)
        check_rights(site)
        consumer = applications.enter_context(site.consumer())
        bank = applications.enter_context(LastingBank(site, "before"))
        wait_for("the consumer to copy the accounts", lambda: len(site.copy(consumer)) > 100)

        backup = back_up(site, relay, recipient)
        at = ["--at", str(backup["timestamp"])]
        before, pairs = objects(server), site.pairs(backup["namespaces"][0]["revision"])
        content, policy = files(client), site.policy()
        txn, accounts = site.rows("txn", *at), site.rows("txn", *at, "--prefix", PREFIX.decode())

        change_data(site, server, client)
        wait_for("the consumer to pass the backup", lambda: site.copy(consumer).keys() - accounts.keys())
        bank.check_running()
        revision = int(server.get("/api/v1/secrets")["metadata"]["resourceVersion"])
        return State(before, pairs, content, txn, policy, revision)


def check_applications(site: Site, state: State) -> None:
    with site.kubernetes() as server:
        assert objects(server) == state.objects
        assert int(server.get("/api/v1/secrets")["metadata"]["resourceVersion"]) > state.revision
        server.kubectl("--namespace=shop", "create", "configmap", "later")
    with site.volume().client() as client:
        assert len(state.files) == 20
        assert files(client) == state.files
        assert client.write("/shop/later", b"later")

    with site.consumer() as consumer:
        assert "must start again" in consumer.finish(status=3)
    (site.directory / "copy.json").unlink()
    accounts = {key: value for key, value in state.txn.items() if key.startswith(PREFIX.hex())}
    with site.consumer() as consumer:
        wait_for("the consumer to copy the restored bank", lambda: site.copy(consumer) == accounts)
        with LastingBank(site, "after"):
            wait_for("new transfers", lambda: len(site.copy(consumer)) > len(accounts) + 110)


@pytest.fixture
def cluster(tmp_path: Path) -> Site:
    """It is not started. The name makes a failure show the logs."""
    return Site(tmp_path)


def test_a_lost_cluster_is_restored_with_its_applications(cluster: Site, relay: Relay) -> None:
    site, identity = cluster, str(cluster.directory / "backup.key")
    relay.fail_one_in(10)
    with started(site):
        set_up_rights(site)
        state = work_and_back_up(site, relay, site.ask("backup", "keygen", identity)["recipient"])
        lost = site.ask("status")["cluster_id"]
    for store in STORES:
        shutil.rmtree(site.directory / f"node{store}")

    with started(site):
        assert site.ask("status")["cluster_id"] != lost
        assert site.ask("backup", "verify", URL, "--identity", identity)["ok"]
        site.ask("restore", URL, "--identity", identity, "--dry-run")
        assert site.rows("txn") == {}
        assert site.ask("restore", URL, "--identity", identity)["omitted"] == []
        assert relay.faults["GET"] > 0

        assert site.rows("txn") == state.txn
        assert site.pairs() == state.pairs
        assert site.policy() == state.policy
        check_rights(site)
        check_applications(site, state)
