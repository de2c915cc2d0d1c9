"""Fixtures of the backup tests."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from backup.s3 import Server, running_server


@pytest.fixture
def s3(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """An S3 server. Its address and keys replace all AWS variables of the commands that a test runs."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with running_server(tmp_path) as server:
        for name, value in server.variables.items():
            monkeypatch.setenv(name, value)
        yield server
