"""The state of `workload bank`, rebuilt from its changes."""

from typing import NamedTuple

OPENING_BALANCE = 1000
# A receipt's key is longer: it is the key of the paying account, followed by the id of the attempt.
ACCOUNT_KEY_BYTES = 16


class Change(NamedTuple):
    """The first three fields are the order of the feed."""

    commit_ts: int
    start_ts: int
    key: bytes
    value: bytes
    last: bool


class Ledger:
    """Fails on a change that is repeated or out of order, on a partial transaction, and on a wrong total."""

    def __init__(self, checkpoint: int) -> None:
        self.checkpoint = checkpoint
        self.checkpoints = 0
        self.changes: list[Change] = []
        self.balances: dict[bytes, int] = {}
        self.receipts: set[bytes] = set()

    def apply(self, changes: list[Change], checkpoint: int) -> None:
        """Apply everything between the previous checkpoint and this one."""
        assert checkpoint > self.checkpoint, f"checkpoint {checkpoint} follows {self.checkpoint}"
        for change in changes:
            assert self.checkpoint < change.commit_ts <= checkpoint, f"{change} precedes checkpoint {checkpoint}"
            self._add(change)
        assert not changes or changes[-1].last, f"checkpoint {checkpoint} divides a transaction"
        total = sum(self.balances.values())
        assert total == OPENING_BALANCE * len(self.balances), f"the total at {checkpoint} is {total}"
        self.checkpoint = checkpoint
        self.checkpoints += 1

    def rows_at(self, timestamp: int) -> dict[bytes, bytes]:
        return {change.key: change.value for change in self.changes if change.commit_ts <= timestamp}

    def _add(self, change: Change) -> None:
        if self.changes:
            previous = self.changes[-1]
            assert previous[:3] < change[:3], f"{change} follows {previous}"
            assert previous.last == (previous[:2] != change[:2]), f"`last` is wrong in {previous}, before {change}"
        self.changes.append(change)
        if len(change.key) == ACCOUNT_KEY_BYTES:
            self.balances[change.key] = int(change.value)
        else:
            assert change.key not in self.receipts, f"a receipt is repeated: {change}"
            self.receipts.add(change.key)
