"""One node for the whole suite."""

from collections.abc import Iterator

import pytest

from data.commands import Cli
from harness.cluster import Cluster, started


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with started(Cluster(tmp_path_factory.mktemp("node"), stores=[1])) as cluster:
        yield cluster


@pytest.fixture
def cli(node: Cluster) -> Cli:
    """The command line of a node without keys."""
    cli = Cli(node.endpoints)
    for api in ("kv", "txn"):
        cli(api, "delete", "--all")
    return cli
