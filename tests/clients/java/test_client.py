"""client-java. The Java programs beside this file hold the assertions."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import STEADY, Cluster, running_cluster
from harness.ports import free_address
from harness.prefix import KEY_PREFIX, reshaped
from harness.process import Process, java, run
from harness.wait import wait_for


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("java"), ranges=16) as started, reshaped(started):
        yield started


@pytest.mark.parametrize("part", ["single_keys", "batches_and_scans", "compare_and_set", "large_page"])
def test_raw_api(cluster: Cluster, part: str) -> None:
    run(java("RawApi", cluster.endpoints, part), cluster.directory / f"{part}.log")


@pytest.mark.parametrize("part", ["versions", "locks_of_a_committed_writer", "locks_of_a_dead_writer"])
def test_snapshot_reads(cluster: Cluster, part: str) -> None:
    run(java("SnapshotReads", cluster.endpoints, part), cluster.directory / f"{part}.log")


def wait_for_rounds(writer: Process) -> None:
    def rounds() -> int:
        writer.check_running()
        return writer.output().count("round done")

    target = rounds() + 3
    wait_for("writes to every range", lambda: rounds() >= target)


@pytest.mark.skipif(bool(KEY_PREFIX), reason="it needs the 16 ranges of `init`")
def test_forwarding_reaches_a_leader_that_the_client_cannot(tmp_path: Path) -> None:
    with running_cluster(tmp_path, ranges=16, flags=STEADY) as cluster:
        cluster.ignore_slow_disks()
        (cut_off, *_) = cluster.nodes.keys() - {cluster.placement_leader()}

        def led_ranges() -> set[int]:
            written = cluster.ask("ranges")[:16]
            return {each["id"] for each in written if each["leader_store"] == cut_off}

        wait_for("the node to lead ranges", led_ranges)
        before = led_ranges()
        command = java("Failover", cluster.endpoints, cluster.addresses[cut_off], free_address())
        with Process(command, tmp_path / "forwarding.log") as writer:
            wait_for_rounds(writer)
            writer.finish()
        assert before & led_ranges(), "the node lost all its ranges, so the client did not need forwarding"


def test_failover(cluster: Cluster) -> None:
    cluster.ignore_slow_disks()
    with Process(java("Failover", cluster.endpoints), cluster.directory / "failover.log") as writer:
        wait_for_rounds(writer)
        # The placement leader is also the client's PD leader.
        killed = cluster.placement_leader()
        cluster.stop(killed)
        wait_for_rounds(writer)
        cluster.start(killed)
        cluster.wait_until_ready()
        cluster.wait_until_leading(killed)
        wait_for_rounds(writer)

        # A paused node keeps its connections open, so the client notices it by timeouts only.
        paused = cluster.nodes[cluster.leader_of(KEY_PREFIX + b"\x01")]
        paused.send(signal.SIGSTOP)
        wait_for_rounds(writer)
        paused.send(signal.SIGCONT)
        wait_for_rounds(writer)
        writer.finish()
