"""The keys of workload.py, their invariants, and the checks of its history."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Literal

from cribwork import Change, Checkpoint

ACCOUNTS = [f"account/{number:02}" for number in range(32)]
OPENING_BALANCE = 1000
# This balance may be negative, so its transfers read nothing, and no conflict would keep a repeat from being applied.
LENDER = ACCOUNTS[0]
# Without serializable scans, two transactions could each add or each remove a member of one shift.
SHIFTS = [f"shift/{number}/" for number in range(2)]
MEMBERS = (1, 2)

# Integers by their keys, without the prefix of the run.
State = dict[str, int]


@dataclass
class Operation:
    """Its transaction adds 1 to the key `name`, which so counts how often it was applied."""

    name: str
    outcome: Literal["committed", "not applied", "unknown"] = "not applied"
    commit_ts: int | None = None
    payer: str = LENDER
    payee: str = LENDER
    amount: int = 0


def violations(state: Mapping[str, int]) -> Iterator[str]:
    """Check the accounts and the shifts."""
    if (total := sum(state.get(account, 0) for account in ACCOUNTS)) != OPENING_BALANCE * len(ACCOUNTS):
        yield f"the total is {total}"
    yield from (f"{account} is overdrawn" for account in ACCOUNTS if account != LENDER and state.get(account, 0) < 0)
    for shift in SHIFTS:
        if (members := sum(name.startswith(shift) for name in state)) not in MEMBERS:
            yield f"{shift} has {members} members"


class Replica:
    """The keys as the feed has delivered them."""

    def __init__(self, prefix: bytes, checkpoint: int) -> None:
        self.checkpoint = checkpoint
        self.changes = 0
        self._prefix = prefix
        self._previous = (0, 0, b"")
        self._state: State = {}
        self._operations: dict[str, Change] = {}

    def apply(self, event: Change | Checkpoint) -> Iterator[str]:
        """Yield the anomalies that the event shows."""
        if isinstance(event, Checkpoint):
            self.checkpoint = event.timestamp
            return
        place = (event.commit_ts, event.start_ts, event.key)
        if place <= self._previous or event.commit_ts <= self.checkpoint:
            yield f"the feed repeats {event}, or has it out of order"
        self._previous, self.changes = place, self.changes + 1
        if (name := event.key.removeprefix(self._prefix).decode()).startswith("op/"):
            self._operations[name] = event
        elif event.value is None:
            self._state.pop(name, None)
        else:
            self._state[name] = int(event.value)
        if event.last:
            yield from (f"in the feed at {event.commit_ts}, {text}" for text in violations(self._state))

    def judge(self, stored: State, operations: Iterable[Operation]) -> Iterator[str]:
        """Yield the anomalies of the run. `stored` is the snapshot at the checkpoint."""
        delivered = self._state | {name: int(change.value or 0) for name, change in self._operations.items()}
        for name in sorted(stored | delivered):
            if stored.get(name) != delivered.get(name):
                yield f"{name} is {stored.get(name)}, and in the feed {delivered.get(name)}"
        balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
        for it in operations:
            times = stored.get(it.name, 0)
            if times not in {"committed": (1,), "not applied": (0,), "unknown": (0, 1)}[it.outcome]:
                yield f"{it} was applied {times} times"
            if it.commit_ts and (change := self._operations.get(it.name)) and change.commit_ts != it.commit_ts:
                yield f"{it} is in the feed at {change.commit_ts}"
            balances[it.payer] -= times * it.amount
            balances[it.payee] += times * it.amount
        for account, balance in balances.items():
            if stored.get(account) != balance:
                yield f"{account} has {stored.get(account)}, and its transfers give {balance}"
