"""Runs a bank with the blocking client and a write-skew test with the asyncio client, and follows both in the feed.

It has the interface of go/workload. It prints "ops N" as transactions commit. At SIGTERM or SIGINT it finishes them,
checks the outcome of each, and prints a summary as one line of JSON. The exit status is 2 after an anomaly, and 1 if
the run has failed. The prefix must have no keys.
"""

import argparse
import asyncio
import json
import random
import signal
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

from cribwork import AsyncClient, AsyncTransaction, Client, DeadlineExceeded, Feed, OutcomeUnknown, Tls, Transaction

from gateway.ledger import ACCOUNTS, LENDER, MEMBERS, OPENING_BALANCE, SHIFTS, Operation, Replica, State, violations

TIMEOUT = 60
PROGRESS_SECONDS = 0.2
AMOUNT_MAX = 400
# The history is in memory, so a run ends after so many operations.
OPERATIONS_MAX = 1_000_000
ANOMALIES_MAX = 20


class Workload:
    def __init__(self, endpoints: str, tls: Tls | None, prefix: str) -> None:
        self._endpoints, self._tls, self._prefix = endpoints, tls, prefix
        self._db = Client(endpoints, tls=tls, timeout=TIMEOUT)
        self._operations: list[Operation] = []
        self._committed: list[int] = []
        self._stopping = Event()
        self._last_timestamp: int | None = None
        self.anomalies: list[str] = []

    async def run(self, workers: int) -> dict[str, object]:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stopping.set)
        loop.set_default_executor(ThreadPoolExecutor(workers + 1))
        with self._db, self._db.follow(self._prefix) as feed:
            replica = Replica(self._prefix.encode(), feed.position.timestamp)
            self._db.run(self._set_up)
            follower = asyncio.create_task(asyncio.to_thread(self._follow, feed, replica))
            tasks = [
                asyncio.create_task(self._change_shifts(n) if n % 2 else asyncio.to_thread(self._bank, n))
                for n in range(workers)
            ]
            await self._report_progress([follower, *tasks])
            await asyncio.gather(*tasks)
            self._last_timestamp = self._db.snapshot().timestamp()
            await follower
            self._note(
                replica.judge(self._state(self._db.snapshot(replica.checkpoint).scan(self._prefix)), self._operations)
            )
        outcomes = Counter(it.outcome for it in self._operations)
        kinds = Counter("transfers" if it.amount else "shift_moves" for it in self._operations if it.commit_ts)
        counts = {"ops": outcomes["committed"], "unknown": outcomes["unknown"], "feed_changes": replica.changes}
        return {**counts, **kinds, "anomalies": self.anomalies}

    async def _report_progress(self, tasks: list[asyncio.Task[None]]) -> None:
        printed = 0
        while not self._stopping.is_set():
            ended, _ = await asyncio.wait(tasks, timeout=PROGRESS_SECONDS)
            if len(self._committed) > printed:
                print("ops", printed := len(self._committed), flush=True)
            if ended or self.anomalies or len(self._operations) >= OPERATIONS_MAX:
                self._stopping.set()

    def _set_up(self, tx: Transaction) -> None:
        if list(tx.scan(self._prefix, limit=1)):
            raise ValueError("the prefix must have no keys")
        for account in ACCOUNTS:
            tx.put(self._prefix + account, OPENING_BALANCE)
        for shift in SHIFTS:
            tx.put(f"{self._prefix}{shift}first", 1)

    def _follow(self, feed: Feed, replica: Replica) -> None:
        for event in feed:
            self._note(replica.apply(event))
            if self._last_timestamp and replica.checkpoint >= self._last_timestamp:
                return

    def _bank(self, worker: int) -> None:
        def transfer(tx: Transaction, it: Operation) -> Transaction:
            payer = self._prefix + it.payer
            if it.payer == LENDER:
                tx.add(payer, -it.amount)
            elif (balance := tx.get_int(payer)) >= it.amount:
                tx.put(payer, balance - it.amount)
            else:
                return tx
            return tx.add(self._prefix + it.payee, it.amount).add(self._prefix + it.name, 1)

        for count, it in self._new_operations(worker):
            if count % 3:
                it.payer, it.payee = random.sample(ACCOUNTS[1:], 2)
                it.amount = random.randint(1, AMOUNT_MAX)
            else:
                it.payee, it.amount = random.choice(ACCOUNTS[1:]), 1
            with self._recording(it):
                it.commit_ts = self._db.run(transfer, it).commit_ts
            if count % 5 == 0:
                with suppress(DeadlineExceeded):
                    self._audit()

    def _audit(self) -> None:
        acknowledged, snapshot = max(self._committed[-10:], default=0), self._db.snapshot()
        state = self._state(row for part in ("account/", "shift/") for row in snapshot.scan(self._prefix + part))
        self._note(f"in the snapshot {snapshot.timestamp()}, {text}" for text in violations(state))
        if snapshot.timestamp() < acknowledged:
            self._note([f"the snapshot {snapshot.timestamp()} began after the commit {acknowledged}"])

    async def _change_shifts(self, worker: int) -> None:
        async def change(tx: AsyncTransaction, it: Operation, shift: str) -> AsyncTransaction:
            members = [key async for key, _ in tx.scan(shift, reverse=random.random() < 0.5)]
            if len(members) < max(MEMBERS):
                tx.put(shift + it.name, 1)
            else:
                tx.delete(random.choice(members))
            return tx.add(self._prefix + it.name, 1)

        # Each worker has its own connection, so a balancer spreads them over the nodes.
        async with AsyncClient(self._endpoints, tls=self._tls, timeout=TIMEOUT) as db:
            for _, it in self._new_operations(worker):
                with self._recording(it):
                    it.commit_ts = (await db.run(change, it, self._prefix + random.choice(SHIFTS))).commit_ts

    def _new_operations(self, worker: int) -> Iterator[tuple[int, Operation]]:
        for count in range(OPERATIONS_MAX):
            if self._stopping.is_set():
                return
            self._operations.append(operation := Operation(f"op/{worker}/{count}"))
            yield count, operation

    @contextmanager
    def _recording(self, operation: Operation) -> Iterator[None]:
        """Record the outcome. An error that no outage explains ends the run."""
        try:
            yield
        except OutcomeUnknown:
            operation.outcome = "unknown"
        except DeadlineExceeded:
            pass
        if operation.commit_ts:
            operation.outcome = "committed"
            self._committed.append(operation.commit_ts)

    def _state(self, rows: Iterable[tuple[bytes, bytes]]) -> State:
        return {key.decode().removeprefix(self._prefix): int(value) for key, value in rows}

    def _note(self, anomalies: Iterable[str]) -> None:
        self.anomalies += list(anomalies)[: max(0, ANOMALIES_MAX - len(self.anomalies))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-endpoints", required=True, help="the addresses of nodes, or of a load balancer")
    parser.add_argument("-workers", type=int, default=4, help="transactions in flight")
    parser.add_argument("-prefix", default="workload/", help="the start of every key")
    parser.add_argument("-certs-dir", help="use TLS, with the certificates in this directory")
    parser.add_argument("-user", default="root", help="the user of the certificate")
    arguments = parser.parse_args()
    tls = Tls.from_directory(arguments.certs_dir, arguments.user) if arguments.certs_dir else None
    print("ops 0", flush=True)
    workload = Workload(arguments.endpoints, tls, arguments.prefix)
    print(json.dumps(summary := asyncio.run(workload.run(arguments.workers))))
    sys.exit(2 if workload.anomalies else 0 if summary["ops"] else 1)


if __name__ == "__main__":
    main()
