"""client-go, JuiceFS and tikv-python as users with rights on prefixes, against a cluster with `auth on`."""

import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import tikv

from harness.cluster import started
from harness.process import Process
from harness.wait import wait_for
from juicefs.volume import NAME, Volume
from tls.probe import VERSIONS, Failed, command, outcomes, probe
from tls.secure import DENIED, SecureCluster, cert, issue, query, user_files

CLIENTS = (*VERSIONS, "python")
# A prefix that alice never gets, alone in the first range.
HIDDEN = "0-hidden/"
CONTENT = bytes(range(256)) * 4096


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = issue(tmp_path_factory.mktemp("certs"))
    cert(directory, "user", "alice")
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, certs: Path) -> Iterator[SecureCluster]:
    """A cluster in which alice has no rights. Each test grants those on its own prefix."""
    cluster = SecureCluster(tmp_path_factory.mktemp("cluster"), certs)
    with started(cluster, ranges=4):
        cluster.split(b"1")
        cluster.add_user("alice")
        cluster.ask("config", "set", "auth", "on")
        yield cluster


def python_calls(client: tikv.RawClient, prefix: bytes, value: bytes) -> dict[str, dict[str, Callable[[], Any]]]:
    """Return the raw calls of the actions of tlsprobe, for tikv-python."""
    a, b, y, z = keys = [prefix + name for name in (b"a", b"b", b"y", b"z")]

    def scan(**bounds: Any) -> list[str]:
        return [found.decode() for _, found in client.scan(**bounds)]

    def swap() -> None:
        client.compare_and_swap(z, None, value)

    return {
        "write": {
            "raw put": lambda: client.put(a, value),
            "raw batch put": lambda: client.put_many({b: value, y: value}),
            "raw compare and swap": swap,
        },
        "read": {
            "raw get": lambda: [found.decode() for found in [client.get(a)] if found],
            "raw batch get": lambda: [found.decode() for found in client.get_many(keys).values()],
            "raw scan": lambda: scan(prefix=prefix),
            "raw reverse scan": lambda: scan(prefix=prefix, reverse=True),
        },
        "unbounded": {"raw scan": lambda: scan(start=prefix)},
        "delete": {
            "raw delete": lambda: client.delete(a),
            "raw batch delete": lambda: client.delete_many([b]),
            "raw delete range": lambda: client.delete_range(b + b"0", prefix[:-1] + b"0"),
        },
    }


def attempt(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except tikv.TiKVError as error:
        return Failed(str(error))


class Prefix:
    """Four keys in two ranges, in both spaces, on which one of `CLIENTS` acts. A user writes its name as the value."""

    def __init__(self, cluster: SecureCluster, certs: Path, client: str, name: str, right: str | None) -> None:
        self.cluster, self.certs, self.client = cluster, certs, client
        self.text = f"{client}/{name}/"
        cluster.split(f"{self.text}n".encode())
        if right:
            cluster.grant("alice", right, self.text.encode())

    def act(self, user: str, action: str, **options: str) -> dict[str, Any]:
        files = user_files(self.certs, user)
        if self.client in VERSIONS:
            options |= {"action": action, "prefix": self.text, **files}
            return outcomes(probe(self.cluster, self.client, user, options))
        # Compare-and-swap needs the atomic mode, and a range delete forbids it.
        endpoints, atomic = self.cluster.endpoints.split(","), action == "write"
        with tikv.RawClient(endpoints, tls=tikv.TLSConfig(**files), atomic=atomic) as client:
            calls = python_calls(client, self.text.encode(), user.encode())[action]
            return {name: attempt(call) for name, call in calls.items()}

    def expect_success(self, user: str, action: str) -> None:
        results = self.act(user, action)
        assert set(results.values()) == {None}, results

    def expect_values(self, user: str, writer: str | None) -> None:
        """Check that every read finds the values of `writer`, or none."""
        results = self.act(user, "read")
        if (self.client, user) == ("v207", "alice"):
            # This version's reverse scan has no lower bound.
            expect_refused({"txn reverse scan": results.pop("txn reverse scan")})
        values = [writer] * 4 if writer else []
        assert results
        assert results == {call: values[:1] if call in ("raw get", "txn get") else values for call in results}


def expect_refused(results: Mapping[str, Any]) -> None:
    assert results
    for call, result in results.items():
        assert isinstance(result, Failed), f"{call} returned {result!r}"
        assert DENIED in result.error, f"{call}: {result.error}"


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_works_inside_its_prefix(cluster: SecureCluster, certs: Path, client: str) -> None:
    prefix = Prefix(cluster, certs, client, "own", "write")
    prefix.expect_success("alice", "write")
    prefix.expect_values("alice", "alice")
    expect_refused(prefix.act("alice", "unbounded"))
    prefix.expect_success("alice", "delete")
    prefix.expect_values("alice", None)


@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_reports_each_refusal(cluster: SecureCluster, certs: Path, client: str) -> None:
    prefix = Prefix(cluster, certs, client, "foreign", None)
    prefix.expect_success("root", "write")
    for action in ("read", "unbounded", "write", "delete"):
        expect_refused(prefix.act("alice", action))
    cluster.grant("alice", "read", prefix.text.encode())
    for action in ("write", "delete"):
        expect_refused(prefix.act("alice", action))
    prefix.expect_values("alice", "root")


@pytest.mark.parametrize("right", ["read", "write"])
@pytest.mark.parametrize("version", VERSIONS)
def test_client_go_reads_past_a_hidden_primary(cluster: SecureCluster, certs: Path, version: str, right: str) -> None:
    prefix = Prefix(cluster, certs, version, f"locked-{right}", right)
    prefix.act("root", "abandon", hidden=HIDDEN)
    results = prefix.act("alice", "resolve")
    primaries = set(results.pop("primaries"))
    fates = {"committed": "new", "uncommitted": "old", "async": "new"}
    assert results == {f"{fate}/{read}": [fates[fate]] for fate in fates for read in ("get", "batch-get", "scan")}
    # The client was told that each lock is its own primary. The nodes may have finished an async commit before.
    keys = {prefix.text + call for call in results}
    assert {key for key in keys if "/async/" not in key} <= primaries <= keys


def volume_of(cluster: SecureCluster, certs: Path, user: str, prefix: str) -> Volume:
    volume = Volume(cluster, prefix)
    # JuiceFS's own garbage collection would scan all keys for locks, and move the safe point.
    volume.url += query({**user_files(certs, user), "gc-interval": "0"})
    return volume


def write_and_read(volume: Volume) -> None:
    with volume.client() as writer:
        assert writer.mkdir("/directory")
        assert writer.write("/file", CONTENT)
        assert writer.rename("/file", "/directory/file")
    with volume.client() as reader:
        assert reader.names("/directory") == {"file"}
        assert reader.read("/directory/file") == CONTENT


def test_juicefs_works_inside_its_prefix(cluster: SecureCluster, certs: Path) -> None:
    volume = volume_of(cluster, certs, "alice", "own")
    cluster.grant("alice", "write", volume.key_prefix, ["txn"])
    volume.split_metadata(inode_ranges=4)
    volume.format("file")
    write_and_read(volume)
    volume.run("fsck", volume.url)
    volume.run("gc", volume.url)
    volume.run("dump", volume.url, dump := cluster.directory / "dump.json")
    assert '"directory"' in dump.read_text()
    volume.run("destroy", "--force", volume.url, volume.uuid())
    assert "not formatted" in volume.run("status", volume.url, status=1)


def test_juicefs_stores_objects_but_cannot_list_them(cluster: SecureCluster, certs: Path) -> None:
    """JuiceFS lists objects by a raw scan that has no end."""
    volume = volume_of(cluster, certs, "alice", "objects")
    cluster.grant("alice", "write", volume.key_prefix, ["txn"])
    cluster.grant("alice", "write", f"{NAME}/".encode(), ["raw"])
    storage = ["--storage", "tikv", "--bucket", cluster.endpoints + query(user_files(certs, "alice"))]
    volume.run("format", *storage, volume.url, NAME, env={"JFS_NO_CHECK_OBJECT_STORAGE": "1"})
    write_and_read(volume)
    assert DENIED in volume.run("fsck", volume.url, status=1)


def test_juicefs_reports_a_refusal(cluster: SecureCluster, certs: Path) -> None:
    owned, foreign = (volume_of(cluster, certs, user, "foreign") for user in ("root", "alice"))
    storage = ["--storage", "file", "--bucket", f"{cluster.directory}/foreign-objects/"]
    owned.run("format", *storage, owned.url, NAME)
    uuid = owned.uuid()
    assert DENIED in foreign.run("status", foreign.url, status=1)
    # If the refusal looked like an absent key, JuiceFS would begin a new volume.
    assert DENIED in foreign.run("format", *storage, foreign.url, NAME, status=1)
    cluster.grant("alice", "read", foreign.key_prefix, ["txn"])
    assert foreign.uuid() == uuid
    assert DENIED in foreign.run("config", "--yes", "--inodes", "1000", foreign.url, status=1)
    assert DENIED in foreign.run("destroy", "--force", foreign.url, uuid, status=1)
    assert owned.uuid() == uuid


@pytest.mark.parametrize("revoked", ["right", "certificate"])
def test_a_revocation_stops_a_running_client(
    cluster: SecureCluster, certs: Path, revoked: str, capsys: pytest.CaptureFixture[str]
) -> None:
    user = key = f"loses-{revoked}"
    cert(certs, "user", user)
    cluster.add_user(user)
    cluster.grant(user, "read", key.encode(), ["raw"])
    cluster.ask("kv", "put", key, "value")
    revocation = {
        "right": ["role", "revoke", user, "read", "--space", "raw", "--prefix", key],
        "certificate": ["cert", "revoke", user],
    }[revoked]
    options = {"action": "watch", "prefix": key, **user_files(certs, user)}
    with Process(command(cluster, VERSIONS[0], options), cluster.directory / f"{user}.log") as client:

        def reads_since(since: float) -> dict[float, Any]:
            client.check_running()
            reads = {float(start): result for start, result in outcomes(client.output()).items()}
            return {start: result for start, result in reads.items() if start >= since}

        wait_for("the client to read", lambda: "value" in reads_since(0).values())
        begun = time.time()
        cluster.ask(*revocation)
        returned = time.time()
        wait_for("two reads after the revocation", lambda: len(reads_since(returned)) >= 2)
        later = reads_since(returned)
        assert all(isinstance(result, Failed) for result in later.values()), later
        if revoked == "right":
            expect_refused({str(start): result for start, result in later.items()})
        stopped = min(start for start, result in reads_since(begun).items() if isinstance(result, Failed))
    # The times depend on the machine, so they are shown and not checked.
    with capsys.disabled():
        print(f"\nrevoked {revoked}: reads fail after {(stopped - begun) * 1000:.0f} ms,", end=" ")
        print(f"the command returns after {(returned - begun) * 1000:.0f} ms")
