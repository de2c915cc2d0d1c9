"""What the command reference promises about paths, settings, passwords and pruning."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from console.web import Web
from harness.cluster import Cluster, started
from harness.process import environment


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Cluster]:
    with started(Cluster(tmp_path, stores=[1])) as running:
        yield running


def run(node: Cluster, line: str, status: int = 0, stdin: str = "") -> str:
    """Run a command without a shell, with a home directory of its own. Return all that it prints."""
    (home := node.directory / "home").mkdir(exist_ok=True)
    command = [os.environ["CRIBWORK"], "--endpoints", node.endpoints, "--timeout", "3m", *line.split()]
    env = environment() | {"HOME": str(home)}
    ended = subprocess.run(
        command, input=stdin, capture_output=True, text=True, cwd=node.directory, env=env, check=False
    )
    assert ended.returncode == status, ended.stderr
    return ended.stdout + ended.stderr


def test_a_nightly_backup_can_be_pruned(node: Cluster) -> None:
    assert "another machine" in run(node, "backup create me@host:bk", 64)
    for _ in range(2):
        run(node, "backup create ~/bk --full-every 7d")
    assert (node.directory / "home/bk").is_dir()
    assert "without --keep" in run(node, "backup prune ~/bk")
    assert "older than 1day" in run(node, "backup prune ~/bk --older-than 1d")
    assert "backup 2 is an increment that needs backup 1" in run(node, "backup prune ~/bk --keep 1")
    run(node, "backup create ~/bk --full-every 1ms")
    assert "deleted: backups 1 to 3" in run(node, "backup prune ~/bk --keep 1")
    # Earlier releases wrote to a directory named `~`.
    (node.directory / "home").rename(node.directory / "~")
    run(node, "backup verify ~/bk")


def test_settings_and_grants_say_what_they_mean(node: Cluster) -> None:
    before = node.ask("config", "get", "repair_after")
    assert "5M is 152 days" in run(node, "config set repair_after 5M")
    assert node.ask("config", "reset", "repair-after") == before
    assert "config set auth off" in run(node, "config reset auth", 64)
    long = "x" * 100_000
    for line, status in [
        (f"config set merge {long}", 1),
        (f"config reset {long}", 1),
        (f"range {long}", 64),
        (long, 64),
    ]:
        assert len(run(node, line, status)) < 1000
    run(node, "role create app")
    grant = "role grant app read --space etcd --prefix app/"
    assert 'ALL keys of the namespace "app"' in run(node, grant)
    assert "warning" not in run(node, f"{grant} --namespace default")


def test_the_file_takes_memory_and_a_home_directory(tmp_path: Path) -> None:
    def settings(flags: str) -> str:
        return run(Cluster(tmp_path), f"start --print-config {flags}")

    (tmp_path / "a.toml").write_text('memory = "512MiB"\ndata-dir = "~/data"\n')
    same = f"--data-dir {tmp_path}/home/data"
    assert settings("--config a.toml") == settings(f"{same} --memory 512MiB") != settings(same)
    assert settings("--config a.toml --memory 100%") == settings("--data-dir=~/data")


def test_a_password_logs_in_to_the_console(tmp_path: Path) -> None:
    node = Cluster(tmp_path, stores=[1])
    for line in ("init", "node 127.0.0.1", "user root"):
        run(node, f"cert {line} --certs-dir certs")
    node.start(1, flags=["--certs-dir", str(tmp_path / "certs")])

    def logs_in(password: str) -> bool:
        web = Web(f"https://{node.http_address(1)}", tmp_path / "certs", None)
        return web.post("/api/v1/login", {"user": "alice", "password": password}).status == 200

    with node.nodes[1]:
        for line in ("init", "config set tls required", "config set auth on", "user create alice", "user passwd alice"):
            run(node, f"{line} --certs-dir certs", stdin="s3cret word\r\n")
        assert (logs_in("s3cret word"), logs_in("other")) == (True, False)
        run(node, "user passwd alice --delete --certs-dir certs")
        assert not logs_in("s3cret word")
        assert "TLS" in run(node, "user passwd alice", 64, "s3cret")
        audit = (tmp_path / "node1/audit.log").read_text()
        assert ("SetPassword" in audit, "s3cret" in audit) == (True, False)


def test_a_healthy_start_logs_no_error(cluster: Cluster) -> None:
    cluster.start(4)
    cluster.wait_until_ready()
    cluster.stop(1, signal.SIGTERM)
    cluster.start(1)
    cluster.wait_until_ready()
    assert [it for log in cluster.directory.glob("*.log") for it in re.findall(r".* ERROR .*", log.read_text())] == []
