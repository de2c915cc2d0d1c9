"""Consumers whose JSON parsers round large numbers: jq, and examples/feed_consumer.mjs in Node.js."""

import json
import random
import socket
import subprocess
from pathlib import Path

import pytest

from feed.commands import command, export, json_lines, now
from harness.cluster import Cluster, started
from harness.markdown import REPOSITORY
from harness.process import Process, environment
from harness.wait import PATIENCE, wait_for

COMMITS = 40
KILLS = 6
# Each prints the position of every checkpoint line.
PARSERS = {
    "jq": ["jq", "--raw-output", ".position // empty"],
    "node": [
        "node",
        "--eval",
        "for (const line of fs.readFileSync(0, 'utf8').trim().split('\\n').map((it) => JSON.parse(it)))"
        " if (line.position) console.log(line.position)",
    ],
}


class Example:
    def __init__(self, cluster: Cluster, *options: str) -> None:
        self.state = cluster.directory / "state.json"
        self._words: list[str | Path] = ["node", REPOSITORY / "examples/feed_consumer.mjs", self.state]
        self._words += [*options, "--endpoints", cluster.endpoints]
        self._log = cluster.directory / "consumer.log"

    def start(self) -> Process:
        return Process(self._words, self._log)

    def read(self) -> tuple[int, dict[bytes, bytes]]:
        """Return the checkpoint and the copy."""
        if not self.state.exists():
            return 0, {}
        state = json.loads(self.state.read_text())
        pairs = {bytes.fromhex(key): bytes.fromhex(value) for key, value in state["copy"].items()}
        return int(state["position"].partition("@")[0]), pairs

    def wait_until_past(self, process: Process, timestamp: int) -> dict[bytes, bytes]:
        def is_past() -> bool:
            process.check_running()
            return self.read()[0] > timestamp

        wait_for(f"checkpoint {timestamp}", is_past, interval=0.02)
        return self.read()[1]


@pytest.mark.parametrize("parser", PARSERS)
def test_resuming_at_every_checkpoint_loses_nothing(cluster: Cluster, parser: str) -> None:
    follow = command(cluster, "feed", "follow", "--prefix", "k", "--after", now(cluster))
    commits, text = [], ""
    with subprocess.Popen(follow, stdout=subprocess.PIPE, text=True, env=environment()) as feed:
        assert feed.stdout
        try:
            for number in range(COMMITS):
                commits.append(cluster.ask("txn", "apply", "put", f"k{number}", number)["commit_ts"])
                for line in feed.stdout:
                    text += line
                    if json.loads(line).get("checkpoint", 0) >= commits[-1]:
                        break
        finally:
            feed.kill()
    parsed = subprocess.run(PARSERS[parser], input=text, capture_output=True, text=True, check=True, timeout=PATIENCE)
    checkpoints = [line["checkpoint"] for line in map(json.loads, text.splitlines()) if "checkpoint" in line]
    assert any(int(float(it)) != it for it in checkpoints), "no checkpoint would have been rounded"
    until = now(cluster)
    for checkpoint, position in zip(checkpoints, parsed.stdout.split(), strict=True):
        lines = json_lines(cluster, "feed", "follow", "--prefix", "k", "--after", position, "--until", until)
        assert [int(it["commit_ts_str"]) for it in lines if "key" in it] == [it for it in commits if it > checkpoint]


def test_the_copy_equals_a_snapshot_after_every_kill(cluster: Cluster) -> None:
    first = {b"bank-\xff": "\u2028".encode(), b"bank-deleted": b"2"}
    for key, value in [*first.items(), (b"other", b"3")]:
        cluster.ask("txn", "put", f"0x{key.hex()}", value.decode())
    example = Example(cluster, "--prefix", "bank")
    with example.start() as process:
        assert example.wait_until_past(process, 0) == first
    cluster.ask("txn", "delete", "bank-deleted")
    bank = command(cluster, "workload", "bank", "--accounts", 50, "--workers", 2, "--ranges", 4, "--duration", "1h")
    with Process(bank, cluster.directory / "bank.log") as load:
        for _ in range(KILLS):
            with example.start() as process:
                for _ in range(random.randint(1, 4)):
                    load.check_running()
                    example.wait_until_past(process, now(cluster))
            checkpoint, pairs = example.read()
            assert pairs == export(cluster, "--prefix", "bank", "--at", checkpoint)


def test_it_is_told_to_start_again_after_a_restore(tmp_path: Path) -> None:
    old, new = Cluster(tmp_path / "old", stores=[1]), Cluster(tmp_path / "new", stores=[1])
    new.addresses, new.endpoints = old.addresses, old.endpoints
    old.directory.mkdir()
    new.directory.mkdir()
    example, backup = Example(old, "--prefix", "order/"), str(tmp_path / "backup")
    with started(old):
        old.ask("txn", "apply", "put", "order/1", "open")
        old.ask("backup", "create", backup)
        old.ask("txn", "apply", "put", "order/1", "paid", "put", "order/2", "open")
        # This process outlives its cluster.
        with example.start() as process:
            example.wait_until_past(process, now(old))
            old.stop(1)
            with started(new):
                assert "must start again" in process.finish(status=3)
                new.ask("restore", backup)
                with example.start() as restarted:
                    assert "must start again" in restarted.finish(status=3)
                example.state.unlink()
                with example.start() as rebuilt:
                    assert example.wait_until_past(rebuilt, 0) == {b"order/1": b"open"}


def test_the_command_ends_with_its_reader_during_an_outage(tmp_path: Path) -> None:
    """Node.js connects a child's output to a socket, not to a pipe."""
    reader, writer = socket.socketpair()
    with reader, writer, started(Cluster(tmp_path, stores=[1])) as cluster:
        feed = subprocess.Popen(command(cluster, "feed", "follow"), stdout=writer.fileno(), env=environment())
        try:
            reader.settimeout(PATIENCE)
            assert reader.recv(1) == b"{"
            cluster.stop(1)
            reader.close()
            assert feed.wait(PATIENCE) == 0
        finally:
            feed.kill()
