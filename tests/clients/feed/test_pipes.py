"""`feed follow` with a reader that stops reading, or closes the pipe."""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

import pytest

from feed.commands import command, now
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
