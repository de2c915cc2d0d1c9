"""The two Python clients: the checks beside this file, and the examples in the README."""

from pathlib import Path

import pytest

from harness.cluster import Cluster
from harness.markdown import example
from harness.prefix import reshaped
from harness.process import python_for, run


@pytest.mark.parametrize("package", ["tikv_client", "tikv_python"])
def test_the_package_passes_its_checks(cluster: Cluster, package: str) -> None:
    checks = Path(__file__).with_name(f"{package}.check.py")
    # The raw scans of tikv-client lose rows while ranges change (see docs/reference/tikv-clients.md).
    with reshaped(cluster, churns=package != "tikv_client"):
        run([python_for(package), checks, cluster.endpoints], cluster.directory / "checks.log")


def test_the_tikv_client_example_runs_and_exits_cleanly(cluster: Cluster) -> None:
    program = example("docs/applications.md", "from tikv_client import", cluster)
    # Without its last line, up to half of the example's runs crash while the interpreter shuts down.
    for _ in range(10):
        assert run([python_for("tikv_client"), "-c", program], cluster.directory / "example.log") == "b'Ada'\n"
    assert cluster.ask("txn", "get", "balance/1")["value"] == "100"


def test_the_tikv_python_example_runs(cluster: Cluster) -> None:
    program = example("docs/applications.md", "with tikv.RawClient", cluster)
    printed = run([python_for("tikv_python"), "-c", program], cluster.directory / "example.log")
    assert printed == "b'user/1' b'Ada'\n"
