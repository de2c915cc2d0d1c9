"""One cluster for the tests that stop no node. Each test has its own keys."""

import random
from collections.abc import Iterator

import pytest
from cribwork import Client

from gateway.proxy import Proxy
from harness.cluster import STEADY, Cluster, running_cluster
from harness.wait import PATIENCE


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("shared"), ranges=4, flags=STEADY) as cluster:
        yield cluster


@pytest.fixture
def db(shared: Cluster) -> Iterator[Client]:
    with Client(shared.endpoints, timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def p() -> bytes:
    """A prefix that no other test uses."""
    return b"test/%016x/" % random.getrandbits(64)


@pytest.fixture
def proxy(shared: Cluster) -> Iterator[Proxy]:
    with Proxy(shared.addresses[1]) as started:
        yield started


@pytest.fixture
def proxied(proxy: Proxy) -> Iterator[Client]:
    with Client(proxy.address, timeout=PATIENCE) as client:
        yield client
