"""kube-apiserver and kubectl on three nodes, over TLS."""

import json
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import islice
from typing import Any

import pytest

from etcd.apiserver import EVENT_TTL, ApiServer, Expired, running_apiserver
from harness.cluster import STORES, CommandFailed
from harness.etcd import EtcdCluster, Gateway, running_etcd_cluster
from harness.wait import wait_for
from tls.secure import issue

# kube-apiserver serves config maps from its watch cache, and secrets from the store.
both_kinds = pytest.mark.parametrize("kind", ["ConfigMap", "Secret"])


@dataclass(frozen=True)
class Space:
    """A Kubernetes namespace that one test has to itself."""

    server: ApiServer
    name: str

    def path(self, kind: str) -> str:
        return f"/api/v1/namespaces/{self.name}/{kind.lower()}s"

    def kubectl(self, *arguments: str, stdin: object = None) -> str:
        return self.server.kubectl(f"--namespace={self.name}", *arguments, stdin=stdin)

    def send(self, verb: str, manifest: object) -> Any:
        return json.loads(self.kubectl(verb, "--validate=false", "--output=json", "--filename=-", stdin=manifest))

    def create(self, kind: str, *names: str) -> None:
        items = [manifest(kind, name) for name in names]
        self.kubectl("create", "--validate=false", "--filename=-", stdin=manifest("List", "", items=items))

    def list(self, kind: str, query: str = "") -> Any:
        return self.server.get(f"{self.path(kind)}?{query}")

    def watch(self, kind: str, start: Any) -> Iterator[tuple[str, Any]]:
        """Watch for what follows an object or a list."""
        return self.server.watch(self.path(kind), str(version(start)))


def manifest(kind: str, name: str, **fields: object) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def version(item: Any) -> int:
    return int(item["metadata"]["resourceVersion"])


def names(page: Any) -> list[str]:
    return [item["metadata"]["name"] for item in page["items"]]


def summary(events: list[tuple[str, Any]]) -> list[str]:
    return [f"{change} {item['metadata']['name']}" for change, item in events]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    directory = tmp_path_factory.mktemp("kubernetes")
    with running_etcd_cluster(directory, issue(directory / "certs")) as started:
        yield started


@pytest.fixture(scope="module")
def server(cluster: EtcdCluster) -> Iterator[ApiServer]:
    with running_apiserver(cluster.directory, cluster.etcd()) as started:
        yield started


@pytest.fixture
def space(server: ApiServer) -> Space:
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"generateName": "test-"}}
    return Space(server, Space(server, "default").send("create", namespace)["metadata"]["name"])


def test_an_object_is_created_changed_and_deleted(space: Space) -> None:
    text = "0123456789" * 80_000
    created = space.send("create", manifest("ConfigMap", "settings", data={"text": text}))
    with pytest.raises(CommandFailed, match="AlreadyExists"):
        space.create("ConfigMap", "settings")
    space.kubectl("label", "configmap", "settings", "tier=gold")
    (found,) = json.loads(space.kubectl("get", "configmaps", "--selector=tier=gold", "--output=json"))["items"]
    assert found["data"] == {"text": text}
    assert version(found) > version(created)
    space.kubectl("delete", "configmap", "settings")
    with pytest.raises(CommandFailed, match="NotFound"):
        space.kubectl("get", "configmap", "settings")


def test_one_of_several_updates_of_a_version_wins(space: Space) -> None:
    created = space.send("create", manifest("ConfigMap", "contested"))

    def update(writer: int) -> Any:
        try:
            return space.send("replace", created | {"data": {"writer": str(writer)}})
        except CommandFailed as error:
            if "(Conflict)" not in str(error):
                raise
            return None

    with ThreadPoolExecutor(6) as pool:
        (winner,) = filter(None, pool.map(update, range(6)))
    (stored,) = space.list("ConfigMap")["items"]
    assert (stored["data"], version(stored)) == (winner["data"], version(winner))


@both_kinds
def test_pages_show_the_state_at_the_first_page(space: Space, kind: str) -> None:
    expected = [f"item-{number:02}" for number in range(25)]
    space.create(kind, *expected)
    pages = [space.list(kind, "limit=10")]
    space.kubectl("delete", kind, "item-15")
    space.create(kind, "item-99")
    while token := pages[-1]["metadata"].get("continue"):
        pages.append(space.list(kind, f"limit=10&continue={token}"))
    assert [name for page in pages for name in names(page)] == expected
    assert [page["metadata"].get("remainingItemCount") for page in pages] == [15, 5, None]
    assert len(set(map(version, pages))) == 1
    current = json.loads(space.kubectl("get", kind, "--chunk-size=7", "--output=json"))
    assert names(current) == [*expected[:15], *expected[16:], "item-99"]


@both_kinds
def test_a_watch_delivers_each_change_once_and_resumes(space: Space, kind: str) -> None:
    watch = space.watch(kind, space.list(kind))
    space.create(kind, "a")
    events = [next(watch)]
    space.create(kind, "b")
    space.kubectl("label", kind, "a", "seen=yes")
    space.kubectl("delete", kind, "a")
    space.create(kind, "c")
    events += islice(watch, 4)
    assert summary(events) == ["ADDED a", "ADDED b", "MODIFIED a", "DELETED a", "ADDED c"]
    # The object of a deletion is the key's previous value.
    assert events[3][1]["metadata"]["labels"] == {"seen": "yes"}
    assert list(islice(space.watch(kind, events[1][1]), 3)) == events[2:]


def test_the_cache_serves_current_lists_by_progress_requests(space: Space) -> None:
    def served_by_cache() -> int:
        pattern = r'consistent_read_total\{fallback="false".*resource="configmaps",success="true"\} (\d+)'
        return sum(map(int, re.findall(pattern, space.kubectl("get", "--raw=/metrics"))))

    def list_after_another_write() -> bool:
        secret = space.send("create", manifest("Secret", "") | {"metadata": {"generateName": "other-"}})
        assert version(space.list("ConfigMap")) >= version(secret)
        return served_by_cache() > before

    # On a slow machine the cache may give up, and then the store serves the list.
    before = served_by_cache()
    wait_for("a list from the cache", list_after_another_write)


def test_an_event_ends_with_its_lease(space: Space) -> None:
    watch, started = space.watch("Event", space.list("Event")), time.monotonic()
    space.send("create", manifest("Event", "brief", involvedObject={"kind": "Pod", "namespace": space.name}))
    assert summary(list(islice(watch, 2))) == ["ADDED brief", "DELETED brief"]
    assert time.monotonic() - started >= EVENT_TTL


def test_a_compaction_expires_old_pages_and_watches(cluster: EtcdCluster, space: Space) -> None:
    space.create("Secret", "a", "b")
    first = space.list("Secret", "limit=1")
    space.create("Secret", "c", "d")
    gateway = Gateway(cluster.etcd())
    gateway.call("kv/compaction", revision=gateway.revision())
    assert space.list("Secret", f"limit=1&continue={first['metadata']['continue']}")["reason"] == "Expired"
    with pytest.raises(Expired):
        next(space.watch("Secret", first))
    assert names(space.list("Secret")) == ["a", "b", "c", "d"]


def test_objects_and_a_watch_survive_the_loss_of_each_node(cluster: EtcdCluster, space: Space) -> None:
    created: list[str] = []
    watch = space.watch("Secret", space.list("Secret"))

    def exists(name: str) -> bool:
        try:
            space.create("Secret", name)
        except CommandFailed as error:
            # An attempt whose outcome was unknown may have succeeded.
            return "AlreadyExists" in str(error)
        return True

    def create_and_observe(name: str) -> None:
        wait_for(f"the creation of {name}", lambda: exists(name))
        assert summary([next(watch)]) == [f"ADDED {name}"]
        created.append(name)

    create_and_observe("first")
    leader = cluster.etcd_leader()
    for store in sorted(STORES, key=lambda each: each != leader):
        cluster.stop(store)
        create_and_observe(f"without-{store}")
        cluster.restart(store)
    create_and_observe("last")
    assert names(space.list("Secret")) == sorted(created)
    wait_for("kube-apiserver to be ready", space.server.is_ready)
