"""`feed follow` with a reader that stops reading, closes the pipe, or runs as a periodic job."""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

import pytest

from feed.commands import command, json_lines, now
from harness.cluster import Cluster
from harness.process import environment
from harness.wait import PATIENCE, wait_for


@contextmanager
def following(cluster: Cluster, *flags: str) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
    """Start a feed, and read its first line."""
    words, pipe = command(cluster, "feed", "follow", *flags), subprocess.PIPE
    with subprocess.Popen(words, stdout=pipe, stderr=pipe, env=environment()) as process:
        try:
            assert process.stdout
            assert "checkpoint" in json.loads(process.stdout.readline())
            yield process, process.stdout
        finally:
            process.kill()


@pytest.mark.parametrize("outage", [False, True])
def test_a_closed_pipe_ends_the_command_quietly(cluster: Cluster, outage: bool) -> None:
    with following(cluster) as (process, output):
        for store in list(cluster.nodes) if outage else []:
            cluster.stop(store)
        output.close()
        assert process.wait(PATIENCE) == 0
        assert process.stderr
        assert process.stderr.read() == b""


def test_a_blocked_pipe_stops_the_cursor_but_not_a_signal(cluster: Cluster) -> None:
    def cursor() -> int:
        return int(cluster.ask("feed", "cursors")[0]["checkpoint"])

    with following(cluster, "--cursor", "c") as (process, output):
        printed = now(cluster)
        while json.loads(output.readline()).get("checkpoint", 0) < printed:
            pass
        # Its line is larger than the buffer of a pipe.
        blocked = cluster.ask("txn", "apply", "put", "a", "x" * 100_000)["commit_ts"]
        wait_for("the line to begin", lambda: output.read(1) == b"x", interval=0)
        wait_for("the cursor to reach what was flushed", lambda: cursor() >= printed)
        process.send_signal(signal.SIGTERM)
        assert process.wait(PATIENCE) == 0
    assert cursor() < blocked


def test_a_periodic_job_reads_until_now_from_its_first_run_on(cluster: Cluster) -> None:
    def keys(*flags: str) -> list[str]:
        lines = json_lines(cluster, "feed", "follow", "--until", "now", *flags)
        assert "checkpoint" in lines[-1]
        return [line["key"] for line in lines if "key" in line]

    assert keys() == keys("--cursor", "job") == []
    cluster.ask("txn", "put", "a", "1")
    assert [keys("--cursor", "job") for _ in range(2)] == [["a"], []]
    cluster.ask("txn", "put", "b", "1")
    assert keys("--cursor", "job", "--reset") == []
