"""The bank, the raw keys and the workloads of the Python and Go clients, in rounds.

A workload checks its history only when it ends, and the bank leaves a receipt for each transfer. Rounds bound both.
They alternate between two prefixes, so a round's keys stay through the faults of the next round. Then they are checked
again and deleted.
"""

import json
import random
import re
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from itertools import cycle
from typing import Any

from gateway.loads import Load
from harness.cluster import CommandFailed
from harness.process import Process
from harness.wait import PATIENCE, wait_for
from network.links import CLIENT_GROUP
from network.loads import report
from soak.activity import Activity, say
from soak.cluster import SoakCluster
from soak.followers import BANKS, Feed

MODES = {
    "optimistic": ["--mode=optimistic"],
    "pessimistic": ["--mode=pessimistic"],
    "serializable": ["--isolation=serializable"],
    "one-shot": ["--mode=one-shot"],
}
ACCOUNTS = 50
ROUND_SECONDS = 60
# The workloads have no pace of their own. A quota allows each this many requests a second on each node.
RATE = 80


def differing(left: Mapping[str, object], right: Mapping[str, object]) -> list[str]:
    return sorted(key for key in left.keys() | right.keys() if left.get(key) != right.get(key))


def check_equal(what: str, left: Mapping[str, object], right: Mapping[str, object]) -> None:
    wrong = [(key, left.get(key), right.get(key)) for key in differing(left, right)]
    assert not wrong, f"{what} differ in {len(wrong)} keys, such as {wrong[:3]}"


class Rounds(Activity):
    """Runs a workload as a user who may write only `prefix`. Each round has two ranges."""

    # The kind of keys as rights and as commands name it, and what the workload appends to its prefix.
    space: str
    tool: str
    tag: bytes

    def __init__(
        self, name: str, cluster: SoakCluster, stack: ExitStack, seconds: int, prefix: str, arguments: list[str]
    ) -> None:
        super().__init__(name)
        self.outcomes = Counter[str]()
        self._cluster = cluster
        self._stack = stack
        self._seconds = seconds
        self._arguments = arguments
        self._slots = [f"{prefix}{slot}/" for slot in "ab"]
        self._reports: dict[str, Any] = {}
        cluster.enrol(name, [("write", self.space, prefix.encode())])
        cluster.ask("user", "quota", name, "--rate", RATE)
        for slot in self._slots:
            middle = slot.encode() + self.tag + b"\x80"
            cluster.ask("split", *(["--raw"] if self.space == "raw" else []), f"0x{middle.hex()}")

    def run(self) -> None:
        end = time.monotonic() + self._seconds
        self.rest(True)
        for slot in cycle(self._slots):
            if self.stopping.is_set() or end - time.monotonic() < 1:
                break
            with self.recording():
                self._recheck(slot)
            with self.recording():
                self._delete(slot)
                self.rest(False)
                self._round(slot, max(2, min(ROUND_SECONDS, self._seconds / 4, end - time.monotonic())))
            self.rest(True)
        for slot in self._slots:
            with self.recording():
                self._recheck(slot)

    def _check_round(self, slot: str, result: Any) -> None:
        """Check the keys that an earlier round has left."""
        raise NotImplementedError

    def _recheck(self, slot: str) -> None:
        if result := self._reports.pop(slot, None):
            self._check_round(slot, result)

    def _delete(self, slot: str) -> None:
        """Delete as root, who has no quota. A fault can interrupt the command, which is safe to repeat."""

        def deleted() -> bool:
            try:
                self._cluster.ask(self.tool, "delete", "--prefix", slot)
            except CommandFailed as error:
                say(f"{self.name} repeats a deletion: {error}")
                return False
            return True

        wait_for(f"the deletion of {slot}", deleted, interval=2)

    def _round(self, slot: str, seconds: float) -> None:
        flags = [f"--key-prefix={slot}", f"--duration={seconds:.0f}s", "--workers=3", "--ranges=1"]
        command = self._cluster.command(self.name, "workload", *self._arguments, *flags)
        before = self.operations
        # The stack kills the process if the run is interrupted.
        with self._stack.enter_context(Process(command, self._cluster.directory / f"{self.name}.log")) as load:

            def has_ended() -> bool:
                if counts := re.findall(r"(\d+) ops, ", load.output()):
                    self.advance(before + int(counts[-1]) - self.operations)
                return not load.is_running()

            wait_for("the round to end", has_ended, interval=0.5, timeout=seconds + PATIENCE)
            result = report(load)
        assert result["ok"], result
        self.outcomes.update(rounds=1, errors=result["errors"], unknown=result["unknown"])
        self._reports[slot] = result


class Bank(Rounds):
    space, tool, tag = "txn", "txn", b"bank"

    def __init__(self, mode: str, cluster: SoakCluster, stack: ExitStack, seconds: int, feed: Feed) -> None:
        super().__init__(
            mode, cluster, stack, seconds, f"{BANKS}{mode}/", ["bank", f"--accounts={ACCOUNTS}", *MODES[mode]]
        )
        self._feed = feed

    def _check_round(self, slot: str, result: Any) -> None:
        now = self._cluster.now()
        stored = self._cluster.rows(self.tool, "--prefix", slot, f"--at={now}")
        receipts = len(stored) - ACCOUNTS
        assert 0 <= receipts - result["committed"] <= result["unknown"], f"{receipts} receipts are left of {result}"
        check_equal(f"at {now}, the cluster and the feed", stored, self._feed.rows(slot, now))


class RawKeys(Rounds):
    """Linearizable registers, beside keys that are written once and must last for the whole run."""

    space, tool, tag = "raw", "kv", b"wreg"
    PREFIX = "sessions/by-id/"
    LASTING = f"{PREFIX}lasting/"

    def __init__(self, cluster: SoakCluster, stack: ExitStack, seconds: int) -> None:
        super().__init__("raw", cluster, stack, seconds, self.PREFIX, ["register", "--keys=100"])
        self._left: dict[str, dict[str, str]] = {}
        self._lasting = {
            f"{self.LASTING}{number}".encode().hex(): random.randbytes(200).hex() for number in range(2000)
        }
        file = cluster.directory / "lasting.json"
        file.write_text(json.dumps([{"key_hex": key, "value_hex": value} for key, value in self._lasting.items()]))
        cluster.ask(self.tool, "import", file)

    def check(self) -> None:
        check_equal("the written and the stored keys", self._lasting, self._rows(self.LASTING))

    def _rows(self, prefix: str) -> dict[str, str]:
        return self._cluster.rows(self.tool, "--prefix", prefix)

    def _round(self, slot: str, seconds: float) -> None:
        super()._round(slot, seconds)
        self._left[slot] = self._rows(slot)

    def _check_round(self, slot: str, result: Any) -> None:
        changed = differing(self._left.pop(slot), self._rows(slot))
        # A write that got no answer may take effect after its round.
        assert len(changed) <= result["unknown"], f"keys have changed since their round: {changed}"


class Balanced(Rounds):
    """The workload of the Python or the Go client, which reaches the nodes only through a balancer."""

    space, tool, tag = "txn", "txn", b"op/"

    def __init__(self, language: str, cluster: SoakCluster, stack: ExitStack, seconds: int, balancer: str) -> None:
        flags = [f"-endpoints={balancer}", f"-certs-dir={cluster.files}", f"-user={language}", "-workers=2"]
        super().__init__(language, cluster, stack, seconds, f"balanced/{language}/", flags)

    def _round(self, slot: str, seconds: float) -> None:
        before, end = self.operations, time.monotonic() + seconds
        load = Load(self.name, self._cluster.directory, *self._arguments, f"-prefix={slot}", group=CLIENT_GROUP)
        with self._stack.enter_context(load):
            # Python takes seconds to start on a busy machine. Each program prints a line before its first call.
            self.rest(True)
            wait_for("the program to start", load.output)
            self.rest(False)

            def has_ended() -> bool:
                load.check_running()
                self.advance(before + load.operations() - self.operations)
                return self.operations > before and time.monotonic() > end

            wait_for("the round to end", has_ended, interval=0.5, timeout=seconds + PATIENCE)
            summary = load.summary()
        self.outcomes.update(rounds=1, unknown=summary["unknown"])
        self._reports[slot] = summary | {"rows": self._cluster.rows(self.tool, "--prefix", slot)}

    def _check_round(self, slot: str, result: Any) -> None:
        # A commit that got no answer may take effect after its round.
        if not result["unknown"]:
            stored = self._cluster.rows(self.tool, "--prefix", slot)
            check_equal("the keys after their round and now", result["rows"], stored)
