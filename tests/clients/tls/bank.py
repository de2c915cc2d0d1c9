"""`cribwork workload bank` as a load that lasts as long as a step of a test."""

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event
from typing import Any

from harness.process import Process
from harness.wait import wait_for
from tls.secure import SecureCluster

# The bank cannot be ended early, so it runs in rounds. Each has its own accounts, and starts a second before the
# previous one ends.
ROUND_SECONDS = 4
# The test splits the bank's keys, because a bank that splits them waits up to 10 s for even leaders.
BOUNDS = (b"bank", b"bank\x40", b"bank\x80", b"bank\xc0")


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
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", *cluster.certs_flags()]
    command += ["workload", "bank", "--accounts", "100", "--workers", "4", "--ranges", "1"]
    command += ["--duration", f"{ROUND_SECONDS}s"]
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
