"""go-ycsb's workloads A to F through its TiKV driver, raw and transactional."""

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.cluster import Cluster, running_cluster
from harness.process import installed, run

RECORDS = 500
OPERATIONS = 500
THREADS = 8

# The operations of each workload. go-ycsb also counts each READ_MODIFY_WRITE as a READ and an UPDATE.
MIXES = {
    "a": {"READ", "UPDATE"},
    "b": {"READ", "UPDATE"},
    "c": {"READ"},
    "d": {"READ", "INSERT"},
    "e": {"SCAN", "INSERT"},
    "f": {"READ", "UPDATE", "READ_MODIFY_WRITE"},
}


@dataclass
class Result:
    counts: Counter[str]
    errors: list[str]


@pytest.fixture(scope="module")
def workload_files() -> Path:
    """The directory of the workload definitions that go-ycsb ships."""
    command = ["go", "list", "-m", "-f", "{{.Dir}}", "github.com/pingcap/go-ycsb"]
    return Path(subprocess.check_output(command, cwd=Path(__file__).parent, text=True).strip()) / "workloads"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("ycsb")) as started:
        # A key is "t:", the workload's letter, and a hash in decimal. The keys of each workload span three ranges.
        started.split(*(f"t:{workload}{digit}".encode() for workload in MIXES for digit in "47"))
        yield started


def ycsb(cluster: Cluster, phase: str, workload: Path, api: str, *more: str) -> Result:
    settings = [f"tikv.pd={cluster.endpoints}", f"tikv.type={api}", "table=t", f"keyprefix={workload.name[-1]}"]
    settings += [f"recordcount={RECORDS}", f"operationcount={OPERATIONS}", f"threadcount={THREADS}"]
    settings += ["dataintegrity=true", "silence=false", "outputstyle=json", *more]
    settings += ["fieldcount=4", "fieldlength=40"]
    # The driver opens 128 connections to each node, which takes a debug binary seconds. One workload covers that.
    if workload.name != "workloada":
        settings.append("tikv.conncount=4")
    output = run([installed("bin/ycsb"), phase, workload, *settings], cluster.directory / f"ycsb-{phase}.log")
    rows = json.loads(re.findall(r'^\[\{".*', output, re.MULTILINE)[-1])
    counts = Counter({row["Operation"]: int(row["Count"]) for row in rows if row["Operation"] != "TOTAL"})
    return Result(counts, re.findall(r"^operation err: (.*)", output, re.MULTILINE))


def stored_rows(cluster: Cluster, api: str, workload: str) -> int:
    return len(
        cluster.ask("kv" if api == "raw" else "txn", "scan", f"t:{workload}", f"t:{workload}:", "--limit", 10_000)
    )


@pytest.mark.parametrize("workload", MIXES)
@pytest.mark.parametrize("api", ["raw", "txn"])
def test_workload(cluster: Cluster, workload_files: Path, api: str, workload: str) -> None:
    definition = workload_files / f"workload{workload}"
    assert ycsb(cluster, "load", definition, api) == Result(Counter(INSERT=RECORDS), [])

    # go-ycsb's own workload E scans one row at a time. YCSB's scans up to 100, which also crosses range bounds.
    result = ycsb(cluster, "run", definition, api, "maxscanlength=100")
    counts = result.counts
    if api == "txn":
        # The driver does not retry an optimistic transaction, so two threads that update one row make an error.
        conflicts = counts.pop("UPDATE_ERROR", 0)
        assert len(result.errors) == conflicts <= counts["UPDATE"] / 4
        assert [error for error in result.errors if "write conflict" not in error] == []
        counts += Counter(UPDATE=conflicts)
    else:
        assert result.errors == []

    assert counts.keys() == MIXES[workload]
    assert counts.total() - 2 * counts["READ_MODIFY_WRITE"] == OPERATIONS
    assert stored_rows(cluster, api, workload) == RECORDS + counts["INSERT"]
