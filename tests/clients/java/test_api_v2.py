"""client-java with API V2. It uses the keyspace DEFAULT without asking for it."""

from collections.abc import Iterator

import pytest

from harness.cluster import Cluster, started
from harness.process import java, run


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with started(Cluster(tmp_path_factory.mktemp("java-v2"), stores=[1]), ranges=16) as cluster:
        for bound in ("0x30", "0x80"):
            cluster.ask("split", bound, "--keyspace", "DEFAULT")
            cluster.ask("split", bound, "--keyspace", "DEFAULT", "--raw")
        cluster.ask("kv", "put", "s", "of V1")
        yield cluster


@pytest.mark.parametrize("part", ["single_keys", "batches_and_scans", "compare_and_set"])
def test_raw_api(cluster: Cluster, part: str) -> None:
    run(java("RawApi", cluster.endpoints, part, "V2"), cluster.directory / f"{part}.log")
    assert cluster.ask("kv", "get", "s")["value"] == "of V1"


@pytest.mark.parametrize("part", ["versions", "locks_of_a_dead_writer"])
def test_snapshot_reads(cluster: Cluster, part: str) -> None:
    run(java("SnapshotReads", cluster.endpoints, part, "V2"), cluster.directory / f"{part}.log")
