"""Backups of etcd namespaces, and imports from a real etcd."""

import json
import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from harness.cluster import STEADY, Cluster, CommandFailed
from harness.etcd import (
    CURRENT_ETCD,
    DEBIAN_ETCD,
    EtcdCluster,
    Etcdctl,
    Gateway,
    encode,
    running_etcd,
    running_etcd_cluster,
)
from harness.ports import free_address
from harness.process import Process
from harness.wait import wait_for
from tls.secure import issue


@contextmanager
def new_cluster(directory: Path, certs: Path | None = None) -> Iterator[EtcdCluster]:
    directory.mkdir()
    with running_etcd_cluster(directory, certs, stores=(1,)) as started:
        yield started


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EtcdCluster]:
    with new_cluster(tmp_path / "cluster") as started:
        yield started


def pairs(gateway: Gateway, revision: int = 0) -> list[Any]:
    """Return all pairs, with their revisions, versions and leases."""
    everything = encode("\0")
    return list(gateway.call("kv/range", key=everything, range_end=everything, revision=revision).get("kvs", []))


def leases(gateway: Gateway) -> dict[str, str]:
    """Return the granted time to live of each lease."""
    ids = [each["ID"] for each in gateway.call("lease/leases").get("leases", [])]
    return {lease: gateway.call("lease/timetolive", ID=lease)["grantedTTL"] for lease in ids}


def fill(gateway: Gateway, keys: int = 30) -> None:
    """Write keys of several versions, a deleted key, a leased key, and a lease without keys."""
    gateway.call("lease/grant", ID=7, TTL=3600)
    gateway.call("lease/grant", ID=8, TTL=7200)
    for number in range(keys + 10):
        gateway.put(f"k{number % keys:04}", str(number))
    gateway.put(b"\0\xff", "", lease=7)
    gateway.call("kv/deleterange", key=encode("k0003"))


def command(cluster: Cluster, *arguments: str) -> list[str]:
    return [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", *arguments]


def namespace(cluster: Cluster, name: str = "default") -> Any:
    return next((each for each in cluster.ask("etcd", "list") if each["name"] == name), {})


def test_backups_under_load_and_compaction_restore_their_revisions(tmp_path: Path) -> None:
    location, stop = str(tmp_path / "backup"), Event()
    states: dict[int, list[Any]] = {}
    with running_etcd_cluster(tmp_path, flags=STEADY) as source, ThreadPoolExecutor() as pool:
        gateway = Gateway(source.etcd())
        fill(gateway)

        def write() -> None:
            for number in count():
                if stop.is_set():
                    return
                revision = gateway.put(f"k{number % 40:04}", str(number) * 40)
                states[revision] = pairs(gateway, revision)
                gateway.call("kv/compaction", revision=revision)

        def wait_for_writes(goal: int) -> None:
            wait_for("more writes", lambda: len(states) >= goal or writer.done())

        writer, backups, stored = pool.submit(write), [], 0
        try:
            for _ in range(3):
                wait_for_writes(len(states) + 20)
                # The limit lets compactions overtake the backup. It grows with the backlog, because the writer outruns
                # a fixed one, and each increment would then take several times as long as the last.
                backlog, stored = len(states) - stored, len(states)
                backups.append(source.ask("backup", "create", location, "--rate-limit", f"{4 + backlog // 20}KiB"))
        finally:
            stop.set()
        writer.result()
        expected_leases = leases(gateway)

    held = [each["namespaces"][0] for each in backups]
    assert [each["from"] for each in held] == [None, held[0]["revision"], held[1]["revision"]]
    assert {each["format"] for each in backups} == {3}
    for index, backup in enumerate(backups):
        with new_cluster(tmp_path / f"target{index}") as target:
            assert target.ask("backup", "verify", location)["ok"]
            report = target.ask("restore", location, "--to", backup["timestamp"])["namespaces"][0]
            restored = Gateway(target.etcd())
            assert report["source_revision"] == held[index]["revision"]
            assert restored.revision() == report["revision"] > max(states)
            assert pairs(restored) == states[held[index]["revision"]]
            assert leases(restored) == expected_leases


def test_follow_stores_changes_that_restore_to_a_time(cluster: EtcdCluster, tmp_path: Path) -> None:
    location, gateway = str(tmp_path / "backup"), Gateway(cluster.etcd())
    fill(gateway)

    def has_revision(revision: int) -> bool:
        follow.check_running()
        return f'"revision":{revision},' in follow.output()

    with Process(command(cluster, "backup", "follow", location, "--interval", "1s"), tmp_path / "follow.log") as follow:
        first = gateway.revision()
        wait_for("the full backup", lambda: has_revision(first))
        wanted = gateway.put("k0001", "wanted")
        expected = pairs(gateway)
        wait_for("an increment", lambda: has_revision(wanted))
        # This command takes long enough to separate the time from the next write.
        cluster.ask("status")
        time = datetime.now(UTC).isoformat(timespec="milliseconds")
        cluster.ask("status")
        gateway.call("kv/deleterange", key=encode("k"), range_end=encode("l"))
        follow.send(signal.SIGTERM)
        follow.finish()

    with new_cluster(tmp_path / "target") as target:
        report = target.ask("restore", location, "--to", time)["namespaces"]
        assert [(each["source_revision"], each["compared"]) for each in report] == [(wanted, True)]
        restored = Gateway(target.etcd())
        assert pairs(restored) == expected
        assert restored.put("next", "") == report[0]["revision"] + 1

    # The source's own namespace is in use, so the restore needs another name there.
    with pytest.raises(CommandFailed, match="CW-BACKUP-NAMESPACE-USED"):
        cluster.ask("restore", location)
    assert "unfinished_restore" not in cluster.ask("status")
    cluster.ask("restore", location, "--namespace", "default", "--revision", wanted, "--as", "before")
    cluster.ask("restore", location, "--namespace", "default", "--as", "after")
    assert [namespace(cluster, name)["keys"] for name in ("before", "after")] == [len(expected), 1]


def test_the_hold_ends_with_the_cursor(cluster: EtcdCluster, tmp_path: Path) -> None:
    gateway = Gateway(cluster.etcd())
    for index, ending in enumerate(("--no-cursor", "delete-cursor")):
        location = str(tmp_path / f"backup{index}")
        gateway.put("large", "v" * 500_000)
        cursor = cluster.ask("backup", "create", location)["cursor"]
        gateway.put("large", "")
        gateway.call("kv/compaction", revision=gateway.put("small", ""))
        assert namespace(cluster)["data_bytes"] > 500_000
        if ending == "--no-cursor":
            cluster.ask("backup", "create", location, ending)
        else:
            cluster.ask("feed", ending, cursor)
        wait_for("the purge", lambda: namespace(cluster)["data_bytes"] < 500_000, interval=0.5)
    assert cluster.ask("backup", "create", str(tmp_path / "some"), "--prefix", "a", "--no-cursor")["format"] == 1


def test_a_killed_restore_is_cancelled_or_resumed(cluster: EtcdCluster, tmp_path: Path) -> None:
    location, gateway = str(tmp_path / "backup"), Gateway(cluster.etcd())
    for number in range(8):
        gateway.put(str(number), str(number) * 1_100_000)
    cluster.ask("backup", "create", location, "--no-cursor")
    with new_cluster(tmp_path / "target") as target:

        def interrupt() -> None:
            with Process(command(target, "restore", location, "--rate-limit", "500KiB"), tmp_path / "restore.log"):
                wait_for("the first keys", lambda: namespace(target).get("keys"))
            assert namespace(target)["state"] == "importing"

        interrupt()
        assert target.ask("restore", "--cancel")["namespaces"] == ["default"]
        assert pairs(Gateway(target.etcd())) == []
        interrupt()
        assert target.ask("restore", location)["namespaces"][0]["resumed"]
        assert pairs(Gateway(target.etcd())) == pairs(gateway)


@pytest.mark.parametrize("binary", [CURRENT_ETCD, DEBIAN_ETCD])
def test_an_import_keeps_revisions_versions_and_leases(cluster: EtcdCluster, tmp_path: Path, binary: str) -> None:
    with running_etcd(tmp_path, binary=binary) as source:
        real = Gateway(source)
        fill(real, keys=150)
        # Small values raise the limit of a page, so that the first page of these exceeds the limit of a response.
        for number in range(50):
            real.put(f"large{number}", bytes([number]) * 1_570_000)
        real.put("m" * 8128, "the longest key")
        revision = real.revision()
        report = cluster.ask("etcd", "import", "--from", f"http://{free_address()},{source.urls}")
        assert (report["source_revision"], report["source_changed"], report["compared"]) == (revision, False, True)
        imported = Gateway(cluster.etcd())
        for start, end in (("\0", "l"), ("large48", "\0")):
            here, there = (each.call("kv/range", key=encode(start), range_end=encode(end)) for each in (imported, real))
            assert here["kvs"] == there["kvs"]
        assert leases(imported) == leases(real) == {"7": "3600", "8": "7200"}
        listed = namespace(cluster)
        assert (listed["keys"], listed["revision"], listed["compacted"]) == (201, revision + 1, revision + 1)


def test_an_import_reports_a_source_that_has_moved_on(cluster: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as source:
        real, arguments = Gateway(source), ("etcd", "import", "--from", source.urls)
        for number in range(3):
            real.put(f"a{number}", "v" * 1_100_000)
        real.put("z" * 8129, "")
        with pytest.raises(CommandFailed, match=r"CW-BACKUP-PAIR-TOO-LARGE.*zzzz.*has 8129 bytes"):
            cluster.ask(*arguments)
        assert namespace(cluster)["state"] == "importing"
        assert cluster.ask("backup", "create", str(tmp_path / "backup"), "--no-cursor")["namespaces"] == []

        real.call("kv/deleterange", key=encode("z" * 8129))
        real.call("kv/compaction", revision=real.revision())
        with pytest.raises(CommandFailed, match="CW-IMPORT-COMPACTED"):
            cluster.ask(*arguments)
        assert cluster.ask("etcd", "import", "--cancel")["cancelled"]
        assert cluster.ask("etcd", "import", "--cancel")["cancelled"] is None

        first = cluster.ask(*arguments)
        real.put("later", "")
        assert cluster.ask(*arguments) == first | {"resumed": True, "source_changed": True}
        assert pairs(Gateway(cluster.etcd())) == pairs(real, first["source_revision"])


def test_an_import_replaces_a_used_namespace_only_if_asked(cluster: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as source:
        real, gateway = Gateway(source), Gateway(cluster.etcd())
        arguments = ("etcd", "import", "--from", source.urls)
        real.put("k0001", "real")
        fill(gateway)
        for _ in range(2):
            seen = gateway.put("test", "")
            with pytest.raises(CommandFailed, match=r"CW-BACKUP-NAMESPACE-USED.*--replace"):
                cluster.ask(*arguments)
            assert gateway.revision() == seen
            report = cluster.ask(*arguments, "--replace")
            assert report["compared"]
            assert gateway.revision() == report["revision"] > seen + 1
            assert (pairs(gateway), leases(gateway)) == (pairs(real), {})

        real.put("later", "")
        gateway.call("kv/deleterange", key=encode("k0001"))
        assert cluster.ask(*arguments)["source_changed"] is False
        assert pairs(gateway) == pairs(real)


def test_an_import_authenticates(cluster: EtcdCluster, tmp_path: Path) -> None:
    with running_etcd(tmp_path) as source:
        fill(Gateway(source))
        expected, etcdctl = pairs(Gateway(source)), Etcdctl(source)
        etcdctl("user", "add", "root:secret")
        etcdctl("auth", "enable")
        arguments = ("etcd", "import", "--from", source.urls)
        for user in ((), ("--from-user", "root:wrong")):
            with pytest.raises(CommandFailed, match=r"CW-IMPORT-SOURCE.*--from-user"):
                cluster.ask(*arguments, *user)
        password = {"CRIBWORK_FROM_PASSWORD": "secret"}
        with Process(command(cluster, *arguments, "--from-user", "root"), tmp_path / "import.log", password) as process:
            warning, report = map(json.loads, process.finish().splitlines())
        assert "users, which are not copied" in warning["message"]
        assert report["compared"]
        assert pairs(Gateway(cluster.etcd())) == expected


def test_an_import_and_a_backup_work_over_tls(tmp_path: Path) -> None:
    with new_cluster(tmp_path / "cluster", issue(tmp_path / "certs")) as cluster:
        endpoints = cluster.etcd()
        fill(Gateway(endpoints))
        flags = [f"--from-{flag}={path}" for flag, path in endpoints.tls_files().items()]
        report = cluster.ask("etcd", "import", "--namespace", "copy", "--from", endpoints.urls, *flags)
        assert (report["keys"], report["leases"], report["compared"]) == (30, 2, True)
        backup = cluster.ask("backup", "create", str(tmp_path / "backup"), "--no-cursor")
        assert [(each["name"], each["rows"]) for each in backup["namespaces"]] == [("copy", 30), ("default", 30)]
