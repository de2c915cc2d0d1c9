"""What a killed backup copies again, and how much memory a backup needs."""

import os
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from backup.interrupt import VALUE_BYTES, fill, kill_after
from backup.relay import Relay
from backup.s3 import Server
from harness.cluster import Cluster, started
from harness.process import environment

MIB = 1 << 20


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with started(Cluster(tmp_path, stores=[1])) as running:
        yield running


def encryption(cluster: Cluster, is_on: bool) -> tuple[list[str], list[str]]:
    """Return the options for writing a backup, and for reading it."""
    if not is_on:
        return [], []
    identity = str(cluster.directory / "backup.key")
    return ["--recipient", cluster.ask("backup", "keygen", identity)["recipient"]], ["--identity", identity]


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
def test_a_backup_that_is_killed_at_80_percent_copies_at_most_30(
    cluster: Cluster, relay: Relay, is_encrypted: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    prefixes = [bytes([letter]) for letter in b"abcdefghijklmnop"]
    cluster.split(*prefixes[1:])
    fill(cluster, prefixes, 8 * MIB)
    write, read = encryption(cluster, is_encrypted)
    whole = cluster.ask("backup", "create", f"{Server.url}/uninterrupted", "--no-cursor", *write)
    total = relay.stored
    assert total > 8 * MIB

    url = f"{Server.url}/chain"
    create = ["backup", "create", url, *write]
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, *create]
    # Of the 16 files, 13 reach the store.
    kill_after(command, cluster.directory / "killed.log", relay, 0.8 * total, waiting=3)
    at_kill = relay.stored
    assert cluster.ask("backup", "list", url) == []
    resumed = cluster.ask(*create)
    first, second = (at_kill - total) / total, (relay.stored - at_kill) / total
    with capsys.disabled():
        print(f"\nkilled at {first:.0%}, copied {second:.0%} when resumed")
    assert 0.8 <= first < 0.85
    assert second <= 0.3
    assert resumed["resumed_bytes"] + resumed["copied_bytes"] == whole["bytes"]
    assert resumed["copied_bytes"] / whole["bytes"] == pytest.approx(second, abs=0.01)
    assert cluster.ask("backup", "verify", url, "--against", *read)["compared"]


def peak_memory(cluster: Cluster, *arguments: str) -> int:
    """Run a command, and return its largest resident size in bytes."""
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--timeout", "180s", *arguments]
    _, status, usage = os.wait4(os.posix_spawn(command[0], command, environment()), 0)
    assert status == 0
    # A child's figure starts at that of its parent.
    assert usage.ru_maxrss > resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return usage.ru_maxrss << 10


@pytest.mark.skipif(not os.environ.get("NIGHTLY"), reason="only with NIGHTLY=1")
def test_memory_does_not_grow_with_the_data(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    """The smaller size already fills all files that a backup writes at a time."""
    prefixes, small, large = [b"a", b"b", b"c", b"d"], 160 * MIB, 640 * MIB
    cluster.split(*prefixes[1:])
    write, _ = encryption(cluster, is_on=True)
    peaks = []
    for present, size in ((0, small), (small, large)):
        fill(cluster, prefixes, size - present, first=present // len(prefixes) // VALUE_BYTES)
        location = str(cluster.directory / f"backup-{size}")
        peaks.append(peak_memory(cluster, "backup", "create", location, "--no-cursor", *write))
        assert cluster.ask("backup", "list", location)[0]["bytes"] >= size
    with capsys.disabled():
        print(f"\npeak memory: {peaks[0] // MIB} MiB for {small // MIB} MiB, {peaks[1] // MIB} for {large // MIB}")
    assert peaks[1] <= 1.25 * peaks[0]
