"""Clusters that the console's tests share. A test must not stop their nodes."""

from collections.abc import Iterator

import pytest

from console.accounts import AccountsCluster
from harness.cluster import Cluster, running_cluster, started


@pytest.fixture(scope="session")
def plain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes and 16 ranges, without TLS."""
    with running_cluster(tmp_path_factory.mktemp("plain"), ranges=16) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccountsCluster]:
    """Three nodes with auth on. Each cluster right has a user of its name; `stranger` has only a certificate."""
    cluster = AccountsCluster(tmp_path_factory.mktemp("secure"))
    with started(cluster):
        for right in ("monitor", "hold", "operate", "admin"):
            cluster.add_account(right, right)
        cluster.add_account("tenant")
        cluster.grant("tenant", "write", b"app/")
        cluster.certify("stranger")
        cluster.ask("config", "set", "auth", "on")
        yield cluster
