"""The feed consumer and the continuous backup. Each is one process for the whole run."""

import json
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack
from typing import Any

from feed.commands import unix_seconds
from feed.ledger import Change, Ledger
from harness.process import Process, environment, tail
from harness.wait import wait_for
from soak.activity import Activity, say
from soak.cluster import SoakCluster

# A bank's keys start with `banks/MODE/SLOT/`.
BANKS = "banks/"


class Feed(Activity):
    """Keeps a `Ledger` for each round of each bank, until the round's keys are deleted."""

    def __init__(self, cluster: SoakCluster, stack: ExitStack) -> None:
        super().__init__("feed")
        cluster.enrol(self.name, [("read", "txn", BANKS.encode())])
        cluster.ask("role", "grant", self.name, "hold")
        self._checkpoint = cluster.now()
        self._ledgers: dict[bytes, Ledger] = defaultdict(lambda: Ledger(self._checkpoint))
        self._log = cluster.directory / "feed.log"
        flags = [f"--prefix={BANKS}", "--cursor=soak", f"--after={self._checkpoint}"]
        command = cluster.command(self.name, "feed", "follow", *flags)
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment())
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def run(self) -> None:
        assert self.process.stdout
        pending: list[Any] = []
        with self.process.stdout as output:
            for line in map(json.loads, output):
                if "checkpoint" not in line:
                    pending.append(line)
                    continue
                self._apply(pending, line["checkpoint"])
                pending = []
                if self.stopping.is_set():
                    return
        assert self.stopping.is_set(), f"the feed exited with status {self.process.wait()}:\n{tail(self._log)}"

    def rows(self, prefix: str, timestamp: int) -> dict[str, str]:
        """Return the keys of one round, in the form of `SecureSite.rows`."""
        wait_for(f"the feed to reach {timestamp}", lambda: self.failures or self._checkpoint >= timestamp)
        assert not self.failures, "the feed has failed"
        rows = self._ledgers[prefix.encode()].rows_at(timestamp)
        return {(prefix.encode() + key).hex(): value.hex() for key, value in rows.items()}

    def _apply(self, lines: list[Any], checkpoint: int) -> None:
        assert checkpoint >= self._checkpoint, f"checkpoint {checkpoint} follows {self._checkpoint}"
        puts: dict[bytes, list[Change]] = defaultdict(list)
        deleted: dict[bytes, list[bytes]] = defaultdict(list)
        for line in lines:
            assert self._checkpoint < line["commit_ts"] <= checkpoint, f"{line} follows checkpoint {self._checkpoint}"
            whole = bytes.fromhex(line["key_hex"])
            key = whole.split(b"/", 3)[-1]
            prefix = whole.removesuffix(key)
            if line["deleted"]:
                deleted[prefix].append(key)
            else:
                value = bytes.fromhex(line["value_hex"])
                puts[prefix].append(Change(line["commit_ts"], line["start_ts"], key, value, line["last"]))
        # One transaction deletes a whole round, after the feed has passed the round's last put.
        for prefix, keys in deleted.items():
            known = sorted(self._ledgers.pop(prefix).rows_at(checkpoint))
            assert keys == known, f"the feed deletes {len(keys)} keys of {prefix!r}, and has put {len(known)}"
        for prefix, changes in puts.items():
            self._ledgers[prefix].apply(changes, checkpoint)
        self._checkpoint = checkpoint
        self.advance(len(lines), unix_seconds(checkpoint))


class Backup(Activity):
    """`backup follow`, with two full backups, so that the run ends on a chain of increments.

    Its pause is its lag beyond the interval. It writes no increments during a full backup, so that time does not count.
    """

    INTERVAL_SECONDS = 5
    POLL_SECONDS = 1
    # The first increment after a full backup has all changes since that one began.
    CATCH_UP_INCREMENTS = 2

    def __init__(self, cluster: SoakCluster, stack: ExitStack, seconds: int) -> None:
        super().__init__("backup")
        cluster.enrol(self.name, [])
        cluster.ask("role", "grant", self.name, "admin")
        for space in ("raw", "txn", "etcd", "keyspace"):
            cluster.ask("role", "grant", self.name, "read", "--space", space, "--prefix", "")
        self.url = str(cluster.directory / "backup")
        self.newest = 0
        self._cluster = cluster
        self._full_every = round(0.55 * seconds)
        flags = [f"--interval={self.INTERVAL_SECONDS}s", f"--full-every={self._full_every}s"]
        command = cluster.command(self.name, "backup", "follow", self.url, *flags)
        self.process = stack.enter_context(Process(command, cluster.directory / "backup.log"))

    def run(self) -> None:
        self.rest(True)
        ends_on_increment = False
        # In a short run, a third full backup may fall into the time that the other loads take to end.
        while not (self.stopping.is_set() and ends_on_increment):
            time.sleep(self.POLL_SECONDS)
            self.process.check_running()
            backups = [json.loads(it) for it in self.process.output().split("\n")[:-1] if '"timestamp":' in it]
            if len(backups) > self.operations:
                self.newest = backups[-1]["timestamp"]
                self.advance(len(backups) - self.operations, unix_seconds(self.newest) + self.INTERVAL_SECONDS)
            self.rest(not self._writes_increments(backups))
            ends_on_increment = bool(backups) and backups[-1]["kind"] != "full"
        self.process.send(signal.SIGTERM)
        self.process.finish()

    def _writes_increments(self, backups: list[Any]) -> bool:
        fulls = [backup for backup in backups if backup["kind"] == "full"]
        if not fulls or fulls[-1] in backups[-self.CATCH_UP_INCREMENTS :]:
            return False
        return time.time() < unix_seconds(fulls[-1]["timestamp"]) + self._full_every

    def check(self) -> None:
        for backup in self._cluster.ask("backup", "list", self.url):
            assert (backup["restorable"], backup["gap"], backup["omitted"]) == (True, None, []), backup
        assert self._cluster.ask("backup", "verify", self.url)["ok"]


class Comparisons(Activity):
    """Compares the backup with the cluster now and then, because most keys are deleted before the final restore."""

    # A comparison reads all data.
    patience = 1800
    AGE_SECONDS_MAX = 60

    def __init__(self, cluster: SoakCluster, backup: Backup, seconds: int) -> None:
        super().__init__("comparisons")
        self._cluster = cluster
        self._backup = backup
        self._interval = min(600, seconds / 3)

    def run(self) -> None:
        while not self.stopping.wait(self._interval):
            # During a full backup, the newest one may be older than the cluster's history.
            while time.time() - unix_seconds(self._backup.newest) > self.AGE_SECONDS_MAX:
                if self.stopping.wait(1):
                    return
            with self.recording():
                begun = time.monotonic()
                result = self._cluster.ask(
                    "backup", "verify", self._backup.url, "--against", "--at", self._backup.newest
                )
                del result["backups"]
                assert (result["ok"], bool(result["compared"]), result["not_compared"]) == (True, True, []), result
                self.advance(1)
                say(f"the backup equals the cluster; the comparison took {time.monotonic() - begun:.0f} s")
