"""What a feed delivers."""

import re
from dataclasses import dataclass
from typing import Self

_POSITION = re.compile(r"(\d{1,20})(?:@(\d{1,20})(?:\.(\d{1,20}))?(?:/(\d{1,20})/((?:[0-9a-f]{2})*))?)?", re.ASCII)


@dataclass(frozen=True)
class Position:
    """A point in the order of a feed. Store its text to resume there.

    It is after all changes that committed at or below `timestamp`. If `start_ts` is not 0, it is after the change that
    has these timestamps and `key`. `cluster` lets other clusters refuse the position, and is 0 if it is not known.
    `history` does the same for clones of that cluster, which run on copies of its disks.
    """

    timestamp: int
    cluster: int = 0
    start_ts: int = 0
    key: bytes = b""
    history: int = 0

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read the text of a position, or one that `cribwork feed follow` or the Go client has printed."""
        if match := _POSITION.fullmatch(text):
            timestamp, cluster, history, start_ts = (int(number or 0) for number in match.groups()[:4])
            if max(timestamp, cluster, history, start_ts) < 1 << 64:
                return cls(timestamp, cluster, start_ts, bytes.fromhex(match[5] or ""), history)
        raise ValueError(f"{text[:100]!r} is not a position")

    def __str__(self) -> str:
        history = f".{self.history}" if self.history else ""
        change = f"/{self.start_ts}/{self.key.hex()}" if self.start_ts else ""
        return f"{self.timestamp}@{self.cluster}{history}{change}"


@dataclass(frozen=True)
class Change:
    """A committed put, or a deletion if `value` is None.

    `start_ts` identifies the transaction, and `last` marks its last change among the feed's keys. `deadline` is the
    Unix time at which the value expires, or None. A deletion follows soon after it.
    """

    key: bytes
    value: bytes | None
    start_ts: int
    commit_ts: int
    last: bool
    deadline: float | None = None


@dataclass(frozen=True)
class Checkpoint:
    """All changes that committed at or below `timestamp` have been delivered."""

    timestamp: int
