"""Kubernetes' storage test suite, through the Go tests in storage/."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.etcd import Endpoints, EtcdCluster, running_etcd, running_etcd_cluster
from harness.process import installed
from harness.wait import PATIENCE

if not os.environ.get("NIGHTLY"):
    pytest.skip("needs NIGHTLY=1", allow_module_level=True)

MODULE = Path(__file__).parent / "storage"
SOURCE = (MODULE / "cases_test.go").read_text()
each_case = pytest.mark.parametrize("case", re.findall(r"^func ((?:Test|Benchmark)\w+)\(", SOURCE, re.MULTILINE))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path, flags=["--etcd-progress-interval", "1s"]) as started:
        yield started


def run_case(case: str, endpoints: Endpoints) -> None:
    command = [str(installed("bin/etcd-storage")), f"-endpoints={endpoints.urls}", "-test.v", "-test.benchtime=50x"]
    command += [f"-test.run=^{case}$", f"-test.bench=^{case}$"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(rf"^(--- PASS: {case} |{case}/.* ns/op)", result.stdout, re.MULTILINE), result.stdout
    assert "--- SKIP" not in result.stdout


@each_case
def test_cribwork(cluster: EtcdCluster, case: str) -> None:
    run_case(case, cluster.etcd())


@each_case
def test_real_etcd(tmp_path: Path, case: str) -> None:
    """A case that fails here too is wrong in the harness or in the suite."""
    with running_etcd(tmp_path, ["--watch-progress-notify-interval=1s"]) as endpoints:
        run_case(case, endpoints)


def test_every_function_of_the_suite_is_called() -> None:
    command = ["go", "list", "-f", "{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}"]
    files = subprocess.check_output([*command, "k8s.io/apiserver/pkg/storage/testing"], cwd=MODULE, text=True)
    package = "".join(Path(file).read_text() for file in files.splitlines() if file)
    exported = set(re.findall(r"^func (Run\w+)\(", package, re.MULTILINE))
    assert set(re.findall(r"^\s+(?:b\.Run.*)?suite\.(Run\w+)\(", SOURCE, re.MULTILINE)) == exported
