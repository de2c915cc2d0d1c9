"""Feeds and continuous backups of the bank, while ranges split and merge and every kind of process is killed.

FEED_SECONDS sets the duration of the load, and RESTORES the number of restores.
"""

import itertools
import json
import os
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from backup.s3 import BUCKET
from feed.commands import command, export, json_lines, now
from feed.consumer import PREFIX, Consumer
from feed.ledger import Ledger
from harness.cluster import Cluster, CommandFailed, started
from harness.process import Process
from harness.wait import PATIENCE, wait_for

SECONDS = int(os.environ.get("FEED_SECONDS", "20"))
RESTORES = int(os.environ.get("RESTORES", "4"))
ACCOUNTS = 200
FAULTS = ("splits", "merges", "node kills", "backup kills")


class Run:
    """The consumers and the backup processes of one run."""

    def __init__(self, cluster: Cluster, pool: ThreadPoolExecutor, stop: Event) -> None:
        self.cluster = cluster
        self.start = now(cluster)
        self.faults: Counter[str] = Counter()
        self.backups: dict[str, Process] = {}
        json_lines(
            cluster, "feed", "follow", "--prefix", PREFIX, "--cursor", "c", "--after", self.start, "--until", self.start
        )
        self.consumers = [Consumer(cluster, self.start), Consumer(cluster, self.start, cursor="c")]
        self.ledger = self.consumers[0].ledger
        self._threads = [pool.submit(consumer.run, stop) for consumer in self.consumers]

    def follow_backup(self, url: str) -> None:
        """Start `backup follow`, after killing the previous one for this location."""
        if previous := self.backups.get(url):
            previous.check_running()
            previous.stop(signal.SIGKILL)
            self.faults["backup kills"] += 1
        log = self.cluster.directory / f"backup-{'s3' if url.startswith('s3:') else 'directory'}.log"
        self.backups[url] = Process(command(self.cluster, "backup", "follow", url, "--interval", "1s"), log)

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition. Fail at once if a consumer or a backup fails."""

        def holds() -> object:
            for thread in self._threads:
                if thread.done():
                    thread.result()
            for backup in self.backups.values():
                backup.check_running()
            return condition()

        wait_for(what, holds, interval=0.2)

    def wait_for_consumers(self, timestamp: int) -> None:
        self.wait_for(
            f"checkpoint {timestamp}", lambda: all(each.ledger.checkpoint >= timestamp for each in self.consumers)
        )

    def wait_for_backups(self, timestamp: int) -> None:
        def covers(url: str) -> bool:
            # A directory exists only after the first backup has begun.
            exists = url.startswith("s3:") or Path(url).exists()
            return exists and any(each["timestamp"] >= timestamp for each in self.cluster.ask("backup", "list", url))

        self.wait_for(f"backups up to {timestamp}", lambda: all(map(covers, self.backups)))

    def disturb(self) -> None:
        """Cause one fault of each kind. The consumers must get further while the node is down."""
        cluster, accounts = self.cluster, list(self.ledger.balances)
        # The key may be a bound already, and the range may be busy or the last one.
        with suppress(CommandFailed):
            cluster.split(random.choice(accounts))
            self.faults["splits"] += 1
        with suppress(CommandFailed):
            cluster.ask("merge", cluster.ask("txn", "locate", f"0x{random.choice(accounts).hex()}")["id"])
            self.faults["merges"] += 1
        store = random.choice(list(cluster.nodes))
        cluster.nodes[store].check_running()
        cluster.stop(store)
        self.faults["node kills"] += 1
        self.wait_for_consumers(max(each.ledger.checkpoint for each in self.consumers) + (1000 << 18))
        cluster.start(store)
        self.follow_backup(random.choice(list(self.backups)))
        cluster.wait_until_ready()


@contextmanager
def running(cluster: Cluster) -> Iterator[Run]:
    stop = Event()
    with ThreadPoolExecutor() as pool:
        run = Run(cluster, pool, stop)
        try:
            yield run
            run.wait_for("nothing to have failed", lambda: True)
        finally:
            stop.set()
            for backup in run.backups.values():
                backup.stop(signal.SIGKILL)


def run_bank(run: Run) -> Any:
    """Run the bank under faults, and return its report."""
    arguments = ["--accounts", ACCOUNTS, "--workers", 4, "--duration", "24h"]
    words = command(run.cluster, "workload", "bank", *map(str, arguments))
    with Process(words, run.cluster.directory / "bank.log") as bank:
        run.wait_for("the first transfer", lambda: run.ledger.receipts)
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline or not all(run.faults[kind] for kind in FAULTS):
            assert time.monotonic() < deadline + PATIENCE, run.faults
            run.disturb()
        bank.check_running()
        bank.send(signal.SIGINT)
        (report,) = (json.loads(line) for line in bank.finish().splitlines() if "acknowledged_lost" in line)
    return report


def check_consumers(run: Run, report: Any) -> None:
    # The bank has checked that the cluster has the receipt of every acknowledged transfer, and of no failed one. So
    # the same holds for a consumer that has exactly the cluster's receipts. The ledger has refused any repetition.
    assert (report["ok"], report["acknowledged_lost"], report["aborted_but_applied"]) == (True, 0, 0), report
    stored = export(run.cluster, "--prefix", PREFIX)
    for consumer in run.consumers:
        ledger = consumer.ledger
        assert len(ledger.balances) == ACCOUNTS
        assert 0 < report["committed"] <= len(ledger.receipts) <= report["committed"] + report["unknown"]
        assert differences(ledger.rows_at(ledger.checkpoint), stored) == []
        assert len(set(consumer.starts)) > 1, "the consumer was killed, and resumed further on"
        print(f"{len(ledger.receipts)} transfers, {ledger.checkpoints} checkpoints, {len(consumer.starts)} processes")
    same = run.consumers[0].ledger.changes == run.consumers[1].ledger.changes
    assert same, "the consumers got different changes"


def differences(found: dict[bytes, bytes], expected: dict[bytes, bytes]) -> list[tuple[bytes, bytes]]:
    """Return the first rows that only one side has. pytest would take minutes to describe two large dictionaries."""
    return sorted(found.items() ^ expected.items())[:10]


def random_timestamp(ledger: Ledger) -> int:
    """Return a commit timestamp, the timestamp just before one, or any timestamp during the load."""
    first, last = ledger.changes[0].commit_ts, ledger.changes[-1].commit_ts
    commit = random.choice(ledger.changes).commit_ts
    return random.choice([commit, commit - 1, random.randint(first, last)])


def check_restore(run: Run, url: str, nodes: int, directory: Path) -> None:
    timestamp = random_timestamp(run.ledger)
    print(f"restoring {url} to {timestamp} into {nodes} nodes")
    source = export(run.cluster, "--at", timestamp)
    bank = {key: value for key, value in source.items() if key.startswith(PREFIX.encode())}
    assert differences(run.ledger.rows_at(timestamp), bank) == []
    directory.mkdir()
    with started(Cluster(directory, stores=range(1, nodes + 1))) as target:
        assert target.ask("restore", url, "--to", timestamp)["txn_rows"] == len(source)
        assert differences(export(target), source) == []
    shutil.rmtree(directory)


@pytest.mark.usefixtures("s3")
def test_consumers_and_backups_miss_nothing(cluster: Cluster, tmp_path: Path) -> None:
    # The source must keep the snapshots that the restores are compared with.
    cluster.ask("config", "set", "gc_life_time", "24h")
    urls = [str(tmp_path / "chain"), f"s3://{BUCKET}/chain"]
    with running(cluster) as run:
        for url in urls:
            run.follow_backup(url)
        run.wait_for_backups(run.start)
        report = run_bank(run)
        run.wait_for_consumers(now(cluster))
        run.wait_for_backups(run.ledger.changes[-1].commit_ts)
    print(dict(run.faults))
    check_consumers(run, report)

    for url in urls:
        assert cluster.ask("backup", "verify", url)["ok"]
    targets = itertools.cycle(itertools.product(urls, (1, 5)))
    for url, nodes in itertools.islice(targets, RESTORES):
        check_restore(run, url, nodes, tmp_path / "target")
