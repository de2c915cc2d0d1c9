"""What a feed delivers."""

import re
from dataclasses import dataclass
from typing import Self

_POSITION = re.compile(r"(\d{1,20})(?:@(\d{1,20})(?:\.(\d{1,20}))?(?:/(\d{1,20})/((?:[0-9a-f]{2})*))?)?", re.ASCII)


@dataclass(frozen=True)
class Position:
    """A point in the order of a feed. To resume there, store `str(position)`, and read it with `Position.parse`."""

    timestamp: int
    """The position is after all changes that committed at or below this timestamp, unless `start_ts` is set."""
    cluster: int = 0
    """The id of the cluster, which lets other clusters refuse the position. It is 0 if it is not known."""
    start_ts: int = 0
    """If this is not 0, the position is just after one change, which has these two timestamps and `key`."""
    key: bytes = b""
    """The key of that change."""
    history: int = 0
    """The id of the cluster's history, which lets a clone refuse the position. A clone runs on copies of the disks."""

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
    """A committed put or deletion."""

    key: bytes
    """The key."""
    value: bytes | None
    """The new value, or None for a deletion."""
    start_ts: int
    """The start timestamp of the transaction, which identifies it."""
    commit_ts: int
    """The commit timestamp of the transaction."""
    last: bool
    """Whether this is the transaction's last change among the feed's keys."""
    deadline: float | None = None
    """The Unix time at which the value expires, or None. The feed delivers a deletion soon after that time."""


@dataclass(frozen=True)
class Checkpoint:
    """An event that says how far the feed is complete."""

    timestamp: int
    """The feed has delivered all changes that committed at or below this timestamp."""
