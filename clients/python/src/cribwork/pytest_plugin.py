"""Fixtures for pytest. To use them, write `pytest_plugins = ["cribwork.pytest_plugin"]` in your top conftest.py."""

from collections.abc import Iterator

import pytest

from ._blocking import Client
from .testing import Node


@pytest.fixture(scope="session")
def cribwork_node() -> Iterator[Node]:
    """A fixture with one `Node` for all tests. Its address is `cribwork_node.endpoint`."""
    with Node() as node:
        yield node


@pytest.fixture
def cribwork_db(cribwork_node: Node) -> Iterator[Client]:
    """A fixture with a `Client` of that node. It first deletes the keys of earlier tests."""
    with Client(cribwork_node.endpoint) as client:
        client.delete_span(b"")
        yield client
