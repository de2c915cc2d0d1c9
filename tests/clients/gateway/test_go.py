"""The Go client: its own tests, those in go/ on real clusters, its workload, and its installation."""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import Cluster, running_cluster, started
from harness.markdown import REPOSITORY, example
from harness.process import Process, run
from harness.wait import wait_for
from tls.secure import SecureCluster, cert, issue

MODULE, TESTS, README = REPOSITORY / "clients/go", Path(__file__).with_name("go"), "clients/go/README.md"
TRANSFER_LINES_MAX = 30
# These tests need flags, or a cluster, of their own.
SPECIAL = "^Test(Secure|Collected|AFrozen|ACrowd)"


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("programs")
    subprocess.run(["go", "-C", TESTS, "test", "-vet=off", "-c", "-o", directory / "tests"], check=True)
    subprocess.run(["go", "-C", TESTS, "build", "-o", directory / "workload", "./workload"], check=True)
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), ranges=4, flags=["--workers", "3"]) as cluster:
        for keyspace in ("shop", "blog"):
            cluster.ask("keyspace", "create", keyspace)
        yield cluster


def passes(programs: Path, cluster: Cluster, *flags: str | Path) -> None:
    command = [programs / "tests", "-test.v", "-endpoints", cluster.endpoints, *flags]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    print(re.sub(r"^=== .*\n", "", result.stdout, flags=re.MULTILINE))
    assert result.returncode == 0
    assert "--- PASS" in result.stdout


def test_the_module_passes_its_own_tests() -> None:
    # These tests mostly wait for timeouts.
    command = ["go", "-C", str(MODULE), "test", "-vet=off", "-v", "-count=1", "-parallel=16", "./..."]
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    print(re.sub(r"^=== .*\n", "", result.stdout, flags=re.MULTILINE))
    assert result.returncode == 0
    assert "--- SKIP" not in result.stdout


def test_transactions_feeds_keyspaces_limits_and_lost_responses(programs: Path, cluster: Cluster) -> None:
    passes(programs, cluster, "-test.skip", SPECIAL)


def start_workload(programs: Path, cluster: Cluster, prefix: str) -> Process:
    command = [programs / "workload", "-endpoints", cluster.endpoints, "-workers", "4", "-prefix", prefix]
    return Process(list(map(str, command)), cluster.directory / f"{prefix}.log")


def wait_for_commits(workload: Process, count: int) -> None:
    def has_committed() -> bool:
        workload.check_running()
        return any(int(it) >= count for it in re.findall(r"^ops (\d+)$", workload.output(), re.MULTILINE))

    wait_for(f"{count} transactions", has_committed)


def test_the_workload_finds_no_anomaly(programs: Path, cluster: Cluster) -> None:
    cluster.split(b"soundaccount/16", b"soundop/", b"soundshift/2/op/2")
    with start_workload(programs, cluster, "sound") as workload:
        wait_for_commits(workload, 200)
        workload.send(signal.SIGTERM)
        summary = json.loads(workload.finish().splitlines()[-1])
    assert summary["anomalies"] == []
    assert min(summary["transfers"], summary["shift_moves"], summary["audits"]) > 0
    assert summary["feed_changes"] >= 2 * summary["ops"]


def test_the_workload_notices_damage(programs: Path, cluster: Cluster) -> None:
    with start_workload(programs, cluster, "damaged") as workload:
        wait_for_commits(workload, 1)
        # The second worker's first transfer seems to be applied twice.
        wait_for("a transfer", lambda: cluster.ask("txn", "scan", "--prefix", "damagedop/1/2"))
        cluster.ask("txn", "put", "damagedop/1/2", "2")
        workload.send(signal.SIGTERM)
        summary = json.loads(workload.finish(status=2).splitlines()[-1])
    assert "op/1/2 was applied 2 times" in summary["anomalies"]


def test_one_command_installs_it_for_a_short_transfer(cluster: Cluster, tmp_path: Path) -> None:
    clone, project, log = tmp_path / "clone", tmp_path / "project", tmp_path / "install.log"
    shutil.copytree(MODULE, clone / "clients/go")
    # With fixed dates, the same files are always the same version in Go's module cache.
    dates = dict.fromkeys(("GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"), "2026-01-01T00:00:00Z")
    git = ["git", "-C", str(clone), "-c", "user.name=Test", "-c", "user.email=test@cribwork.invalid"]
    for words in ("init", "add clients", "commit --no-gpg-sign --message=Test"):
        run([*git, *words.split()], log, dates)

    program = example(README, "package main", cluster)
    assert len(program.splitlines()) <= TRANSFER_LINES_MAX
    project.mkdir()
    (project / "main.go").write_text(program)
    script = f'cd "$1"; go mod init example; {example(README, "go get", cluster)} go build -o transfer .'
    # Go also looks for a module at the bare host name, so it gets no network. The other modules are in its cache.
    isolated = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0)]
    settings = {"clone": str(clone), "GOPROXY": "off", "GOSUMDB": "off"}
    run([*isolated, "bash", "-ec", script, "bash", project], log, settings)
    shipped = run(
        ["go", "-C", project, "list", "-m", "-f", "{{.Dir}}", "cribwork.invalid/cribwork.git/clients/go"], log
    )
    assert Path(shipped.strip(), "proto/cribwork/coordinator.proto").is_file()

    cluster.ask("txn", "put", "alice", "50")
    run([project / "transfer"], log)
    assert "alice has less than 30" in run([project / "transfer"], log, status=1)
    assert [cluster.ask("txn", "get", name)["value"] for name in ("alice", "bob")] == ["20", "30"]


def test_a_frozen_node(programs: Path, cluster: Cluster) -> None:
    try:
        passes(programs, cluster, "-test.run", "^TestAFrozen", "-pid", str(cluster.nodes[1].pid))
    finally:
        cluster.nodes[1].send(signal.SIGCONT)


def test_thirty_thousand_waiters(programs: Path, cluster: Cluster) -> None:
    passes(programs, cluster, "-test.run", "^TestACrowd")


def test_the_consumer_of_the_readme_passes_its_test(cluster: Cluster, tmp_path: Path) -> None:
    for name in ("go.mod", "go.sum"):
        (tmp_path / name).write_text((TESTS / name).read_text().replace("../../../../clients/go", str(MODULE)))
    (tmp_path / "shop_test.go").write_text(example(README, "package shop", cluster))
    subprocess.run(["go", "-C", tmp_path, "test", "-vet=off", "-count=1"], check=True)


def test_garbage_collection(programs: Path, tmp_path: Path) -> None:
    with started(Cluster(tmp_path, stores=[1]), flags=["--workers", "3"]) as cluster:
        passes(programs, cluster, "-test.run", "^TestCollected", "-binary", os.environ["CRIBWORK"])


def test_tls_and_rights(programs: Path, tmp_path: Path) -> None:
    certs, foreign = issue(tmp_path / "certs"), issue(tmp_path / "foreign")
    cert(certs, "user", "app")
    cluster = SecureCluster(tmp_path, certs, stores=[1])
    with started(cluster, flags=["--workers", "3"]):
        for keyspace in ("shop", "blog"):
            cluster.ask("keyspace", "create", keyspace)
        cluster.add_user("app")
        cluster.grant("app", "write", b"own/", ["txn"])
        cluster.grant("app", "read", b"shared/", ["txn"])
        cluster.ask("--keyspace", "shop", "role", "grant", "app", "write", "--space", "txn", "--prefix", "")
        cluster.ask("config", "set", "auth", "on")
        passes(programs, cluster, "-test.run", "^TestSecure", "-certs", certs, "-foreign-certs", foreign)
