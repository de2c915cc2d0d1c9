"""Fixtures of the backup tests."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from backup.relay import Relay, running_relay
from backup.s3 import Server, running_server


@pytest.fixture
def isolated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the clients of object stores away from other hosts, and from the user's own credentials and proxies."""
    if len(Path("/proc/net/route").read_text().splitlines()) > 1:
        pytest.fail("this test needs a network namespace that has only loopback: start it with run.sh")
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "MINIO_")) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture
def s3(isolated: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """An S3 server, which the commands that a test runs use."""
    with running_server(tmp_path) as server:
        for name, value in server.variables(f"http://{server.address}").items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture
def relay(s3: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[Relay]:
    """A relay through which the commands reach `s3`."""
    with running_relay(s3) as started:
        monkeypatch.setenv("AWS_ENDPOINT_URL", started.variables["AWS_ENDPOINT_URL"])
        yield started
