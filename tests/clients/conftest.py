"""Fixtures and reporting for all suites that pytest runs."""

import signal
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from harness.cluster import Cluster, running_cluster
from harness.process import tail


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A new cluster whose 16 ranges divide the keys by their first byte."""
    with running_cluster(tmp_path, ranges=16) as started:
        yield started


def pytest_configure() -> None:
    # pytest tears fixtures down after Ctrl-C only. SIGTERM must not leave nodes running either.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the end of each log to the report of a failure, because CI keeps no files."""
    report = yield
    if (
        report.failed
        and isinstance(item, pytest.Function)
        and isinstance(used := item.funcargs.get("cluster"), Cluster)
    ):
        report.sections += [(str(log), tail(log, 8)) for log in sorted(used.directory.glob("*.log"))]
    return report


def pytest_unconfigure(config: pytest.Config) -> None:
    """End with the line that run.sh adds up."""
    if reporter := config.pluginmanager.get_plugin("terminalreporter"):
        passed, failed, errors = (len(reporter.stats.get(outcome, [])) for outcome in ("passed", "failed", "error"))
        print(f"{passed} passed, {failed + errors} failed")
