"""Fixtures of the etcd tests."""

from collections.abc import Iterator

import pytest

from harness.cluster import STEADY
from harness.etcd import EtcdCluster, running_etcd_cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Three nodes in plaintext, which the tests of a file share."""
    with running_etcd_cluster(tmp_path_factory.mktemp("cluster"), flags=STEADY) as started:
        yield started
