"""Fixtures for pytest. To use them, write `pytest_plugins = ["cribwork.pytest_plugin"]` in your top conftest.py."""

from collections.abc import Iterator

import pytest

from ._blocking import Client
from .testing import Node


@pytest.fixture(scope="session")
def cribwork_node() -> Iterator[Node]:
    """One node for all tests. Its address is `cribwork_node.endpoint`."""
    with Node() as node:
        yield node


@pytest.fixture
def cribwork_db(cribwork_node: Node) -> Iterator[Client]:
    """A client of `cribwork_node`, from which the keys of earlier tests have been deleted."""
    with Client(cribwork_node.endpoint) as client:
        client.delete_span(b"")
        yield client
