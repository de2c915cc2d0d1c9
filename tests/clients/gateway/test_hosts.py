"""The programs of hosts.py, with the newest and with the oldest grpcio and protobuf."""

import sys
from itertools import product
from pathlib import Path

import pytest

from gateway.drivers import OLDEST
from harness.cluster import Cluster
from harness.process import run

HOSTS = Path(__file__).with_name("hosts.py")
PROGRAMS = [
    "anyio_scopes",
    "several_event_loops",
    "scans_across_event_loops",
    "gevent_greenlets",
    "forked_workers",
    "a_fork_that_python_does_not_see",
    "forks_in_two_threads",
    "gevent_after_the_first_call",
    "gevent_after_a_feed_has_opened",
    "signals_beside_another_thread",
    "a_feed_is_closed_while_the_program_exits",
    "dropped_clients_and_feeds",
    "a_signal_handler_closes_the_client",
]
VERSIONS = {"newest": {}, "oldest": OLDEST}


@pytest.mark.parametrize(("program", "versions"), list(product(PROGRAMS, VERSIONS)))
def test_it_works_and_prints_nothing(program: str, versions: str, shared: Cluster, p: bytes, tmp_path: Path) -> None:
    command = [sys.executable, str(HOSTS), program, shared.addresses[1], p.decode()]
    assert run(command, tmp_path / "program.log", VERSIONS[versions]) == ""


def test_the_oldest_versions_are_those_that_the_package_allows(tmp_path: Path) -> None:
    program = "import grpc, google.protobuf as protobuf; print(grpc.__version__, protobuf.__version__)"
    assert run([sys.executable, "-c", program], tmp_path / "program.log", OLDEST).split() == ["1.84.0", "5.29.1"]
