"""`cribwork workload bank` as a load that lasts as long as a test needs it.

The bank checks its ledger and reports its gaps only at the end of its duration, and cannot be ended early. So
`under_bank` runs it in short rounds, and `LastingBank` is one process that is judged by its lines of progress.
"""

import json
import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import groupby
from threading import Event
from typing import Any

from harness.process import Process
from harness.wait import wait_for
from tls.secure import SecureCluster

# The user of a bank that has certificates, and the prefix of all its keys.
TELLER, PREFIX = "teller", b"bank"
# Each round has its own accounts, and starts a second before the previous one ends.
ROUND_SECONDS = 4
# The test splits the bank's keys, because a bank that splits them waits up to 10 s for even leaders.
BOUNDS = (b"bank", b"bank\x40", b"bank\x80", b"bank\xc0")


def _command(cluster: SecureCluster, workers: int, seconds: int) -> list[str]:
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", *cluster.certs_flags()]
    command += ["--user", TELLER] if cluster.certs else []
    command += ["workload", "bank", "--accounts", "100", "--workers", str(workers), "--ranges", "1"]
    return [*command, "--duration", f"{seconds}s"]


class LastingBank(Process):
    """One bank process, which keeps its connections from step to step until its `with` block ends."""

    def __init__(self, cluster: SecureCluster, name: str) -> None:
        super().__init__(_command(cluster, workers=2, seconds=24 * 3600), cluster.directory / f"bank-{name}.log")

    def check(self) -> None:
        """Wait until the bank has committed more transfers, and fail if one has failed so far."""
        # The next line may count transfers from before this call.
        first = len(self._seconds()) + 1

        def committed() -> bool:
            self.check_running()
            seconds = self._seconds()
            assert not any(errors for _, errors in seconds), self.output()
            return any(transfers for transfers, _ in seconds[first:])

        wait_for(f"{self.log.stem} to commit", committed)

    def summary(self) -> str:
        rates = [transfers for transfers, _ in self._seconds()]
        idle = max((len(list(run)) for rate, run in groupby(rates) if rate == 0), default=0)
        return f"{self.log.stem}: {sum(rates)} transfers in {len(rates)} s, longest gap under {idle + 2} s"

    def _seconds(self) -> list[tuple[int, int]]:
        """Return the transfers of each second, with the number of errors up to it."""
        return [(int(rate), int(errors)) for rate, errors in re.findall(r"(\d+)/s, (\d+) errors", self.output())]


def _wait_for_second(bank: Process, second: int) -> None:
    def reached() -> bool:
        # The bank prints one line of progress a second.
        output = bank.output()
        if output.count(" ops, ") >= second or "acknowledged_lost" in output:
            return True
        bank.check_running()
        return False

    wait_for(f"second {second} of {bank.log.stem}", reached)


def _rounds(cluster: SecureCluster, name: str, command: list[str], loading: Event, done: Event) -> list[Any]:
    with ExitStack() as stack:
        stack.callback(loading.set)
        banks: list[Process] = []
        while not done.is_set():
            banks.append(stack.enter_context(Process(command, cluster.directory / f"bank-{name}-{len(banks)}.log")))
            _wait_for_second(banks[-1], 1)
            loading.set()
            _wait_for_second(banks[-1], ROUND_SECONDS - 1)
        lines = [line for bank in banks for line in bank.finish().splitlines()]
    return [json.loads(line) for line in lines if "acknowledged_lost" in line]


@contextmanager
def under_bank(cluster: SecureCluster, name: str) -> Iterator[None]:
    """Run the bank during the block and for a second more. Check its reports, and print the longest gaps."""
    command = _command(cluster, workers=4, seconds=ROUND_SECONDS)
    loading, done = Event(), Event()
    with ThreadPoolExecutor(1) as thread:
        rounds = thread.submit(_rounds, cluster, name, command, loading, done)
        try:
            wait_for("the bank to begin", loading.is_set)
            yield
        finally:
            done.set()
        reports = rounds.result()
    gap, slowest = (max(report[field] for report in reports) for field in ("max_gap_ms", "max_ms"))
    transfers = sum(report["committed"] for report in reports)
    print(f"{name}: longest gap {gap:.0f} ms, slowest transfer {slowest:.0f} ms, {transfers} transfers")
    for report in reports:
        assert (report["ok"], report["errors"], report["unknown"]) == (True, 0, 0), f"{name}: {report}"
