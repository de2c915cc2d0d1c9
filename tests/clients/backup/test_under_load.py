"""Backups that are taken under load restore to a consistent state."""

import os
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest

from backup.s3 import BUCKET
from harness.cluster import Cluster, CommandFailed, started
from harness.process import Process, run
from harness.wait import wait_for
from juicefs.volume import Volume
from juicefs.webdav import WebDav

ACCOUNTS = 200
# Writers without a bound can outrun the rate limit, and the backup then takes minutes.
FILES_PER_WRITER = 250


@contextmanager
def new_cluster(directory: Path, nodes: int) -> Iterator[Cluster]:
    directory.mkdir()
    with started(Cluster(directory, stores=range(1, nodes + 1))) as cluster:
        yield cluster


def content(path: str) -> bytes:
    return random.Random(path).randbytes(20_000)


def test_a_juicefs_volume_passes_fsck(cluster: Cluster, tmp_path: Path) -> None:
    volume, location = Volume(cluster), str(tmp_path / "backup")
    # The objects are in the cluster too, so the backup holds the whole volume.
    volume.format("tikv")
    volume.split_metadata(inode_ranges=8)
    done: list[str] = []
    stop = Event()

    def write(client: WebDav, directory: str) -> None:
        assert client.mkdir(directory)
        for path in (f"{directory}/{number}" for number in range(FILES_PER_WRITER)):
            if stop.is_set():
                return
            assert client.write(f"{path}.new", content(path))
            assert client.rename(f"{path}.new", path)
            done.append(path)

    with volume.client() as client, ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, client, f"/d{number}") for number in range(4)]
        try:
            wait_for("the first files", lambda: len(done) >= 100 or any(each.done() for each in writers))
            wait_for("the usage of the root directory, which fsck requires", volume.has_root_usage)
            before = list(done)
            cluster.ask("backup", "create", location, "--rate-limit", "1MiB")
            assert len(done) > len(before), "the volume changed during the backup"
        finally:
            stop.set()
        for each in writers:
            each.result()

    with new_cluster(tmp_path / "target", nodes=3) as target:
        target.ask("restore", location)
        restored = Volume(target)
        # The volume's settings still name the old cluster as its object store.
        restored.run("config", restored.url, "--bucket", target.endpoints, "--force")
        for store in list(cluster.nodes):
            cluster.stop(store)
        restored.run("fsck", restored.url)
        restored.run("fsck", restored.url, "--path", "/", "--recursive")
        with restored.client() as client:
            assert [path for path in before if client.read(path) != content(path)] == []
            assert client.write("/d0/later", b"later")


@pytest.mark.usefixtures("s3")
def test_the_bank_keeps_its_total(cluster: Cluster, tmp_path: Path) -> None:
    """Each backup runs through a split, a merge and the death of a node. BACKUPS sets their number."""
    url, binary = f"s3://{BUCKET}/bank", os.environ["CRIBWORK"]
    command = [binary, "--endpoints", cluster.endpoints]
    bank = ["workload", "bank", "--accounts", str(ACCOUNTS), "--workers", "4", "--receipts", "off"]
    with Process([*command, *bank, "--duration", "1h"], tmp_path / "bank.log") as load:
        wait_for("transfers", lambda: len({row["value"] for row in balances(cluster)}) > 10)
        total, keys = sum(int(row["value"]) for row in balances(cluster)), [row["key_hex"] for row in balances(cluster)]
        size = sum(len(key) // 2 + 4 for key in keys)
        for number, bound in enumerate(random.sample(keys, int(os.environ.get("BACKUPS", "2")))):
            create = [*command, "backup", "create", url, "--no-cursor", "--rate-limit", str(size // 3)]
            with Process(create, tmp_path / "backup.log") as backup:
                cluster.split(bytes.fromhex(bound))
                # The range may be busy, or the last one.
                with suppress(CommandFailed):
                    cluster.ask("merge", cluster.ask("txn", "locate", f"0x{random.choice(keys)}")["id"])
                cluster.stop(number % 3 + 1)
                cluster.start(number % 3 + 1)
                backup.finish()
            cluster.wait_until_ready()
            assert cluster.ask("backup", "verify", url, "--against")["compared"]
        load.check_running()
    backups = cluster.ask("backup", "list", url)
    assert len({backup["digest"] for backup in backups}) == len(backups)

    for nodes in (1, 5):
        with new_cluster(tmp_path / f"target{nodes}", nodes) as target:
            for backup in backups:
                assert target.ask("restore", url, "--to", backup["timestamp"])["digest"] == backup["digest"]
                assert [row["key_hex"] for row in balances(target)] == keys
                assert sum(int(row["value"]) for row in balances(target)) == total
                run([binary, "--endpoints", target.endpoints, "txn", "delete", "--all"], tmp_path / "delete.log")


def balances(cluster: Cluster) -> list[dict[str, str]]:
    return list(cluster.ask("txn", "scan", "--limit", 10_000))
