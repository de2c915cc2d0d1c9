"""A consumer of the bank whose `feed follow` process is killed at random."""

import json
import os
import random
import signal
import subprocess
from collections.abc import Iterable
from threading import Event, Timer

from feed.ledger import Change, Ledger
from harness.cluster import Cluster
from harness.process import environment, tail
from harness.wait import PATIENCE

PREFIX = "bank"
# Each process is killed after a time in this interval, in seconds.
LIFETIME = (0.1, 4.0)


class Consumer:
    """Resumes at a random node: after its last checkpoint, or at a cursor if it is given the name of one."""

    def __init__(self, cluster: Cluster, start: int, cursor: str | None = None) -> None:
        self.ledger = Ledger(start)
        # The first checkpoint of each process that printed one.
        self.starts: list[int] = []
        self._cluster = cluster
        self._cursor = cursor
        self._log = cluster.directory / f"consumer-{cursor or 'after'}.log"

    def run(self, stop: Event) -> None:
        while not stop.is_set():
            self._follow_until_killed()

    def _follow_until_killed(self) -> None:
        node = random.choice(list(self._cluster.addresses.values()))
        # The timeout makes the command wait for a node that is down.
        command = [os.environ["CRIBWORK"], "--endpoints", node, "--timeout", f"{PATIENCE:.0f}s", "--output", "json"]
        command += ["feed", "follow", "--prefix", PREFIX]
        command += ["--cursor", self._cursor] if self._cursor else ["--after", str(self.ledger.checkpoint)]
        with (
            self._log.open("ab") as log,
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment()) as process,
        ):
            assert process.stdout
            killer = Timer(random.uniform(*LIFETIME), process.kill)
            killer.start()
            try:
                self._consume(process.stdout)
                status = process.wait()
            finally:
                killer.cancel()
                process.kill()
        assert status == -signal.SIGKILL, f"the feed exited with status {status}:\n{tail(self._log)}"

    def _consume(self, output: Iterable[bytes]) -> None:
        """Apply the output of one process up to its last checkpoint."""
        lines = (json.loads(line) for line in output if line.endswith(b"\n"))
        if (first := next(lines, None)) is None:
            return
        start, known = first["checkpoint"], self.ledger.checkpoint
        # A cursor may lag behind the output, but must never be ahead of it.
        assert start <= known if self._cursor else start == known, f"the feed resumed at {start}, not at {known}"
        self.starts.append(start)
        pending: list[Change] = []
        for line in lines:
            if "checkpoint" in line:
                if line["checkpoint"] > known:
                    self.ledger.apply(pending, line["checkpoint"])
                    pending = []
            elif not self._cursor or line["commit_ts"] > known:
                key, value = bytes.fromhex(line["key_hex"]), bytes.fromhex(line["value_hex"])
                pending.append(Change(line["commit_ts"], line["start_ts"], key, value, line["last"]))
