"""Strictly serializable transactions on a Cribwork cluster. Any node coordinates them, so one address is enough.

    def transfer(tx: cribwork.Transaction) -> None:
        if tx.get_int("alice") < 30:
            raise ValueError("alice has too little")
        tx.add("alice", -30)
        tx.add("bob", 30)

    with cribwork.Client("127.0.0.1:20160") as db:
        db.run(transfer)

Calls retry and move to other nodes until their timeout. After any `Error` except `OutcomeUnknown`, nothing has changed.
"""

from ._blocking import Client, Feed, Snapshot, Transaction
from ._changes import Value
from ._client import AsyncClient
from ._events import Change, Checkpoint, Position
from ._feed import AsyncFeed
from ._one_shot import Applied, ConditionFailed, KeyState, OneShot
from ._scan import Row
from ._snapshot import AsyncSnapshot
from ._tls import Tls
from ._transaction import AsyncTransaction
from .errors import (
    Closed,
    DeadlineExceeded,
    Denied,
    Error,
    HistoryDestroyed,
    InvalidRequest,
    KeyspaceNotFound,
    NotInteger,
    OutcomeUnknown,
    Overflow,
    TooOld,
    Unsupported,
)
from .keys import Float32, Key, Span, pack, unpack

__all__ = [
    "Applied",
    "AsyncClient",
    "AsyncFeed",
    "AsyncSnapshot",
    "AsyncTransaction",
    "Change",
    "Checkpoint",
    "Client",
    "Closed",
    "ConditionFailed",
    "DeadlineExceeded",
    "Denied",
    "Error",
    "Feed",
    "Float32",
    "HistoryDestroyed",
    "InvalidRequest",
    "Key",
    "KeyState",
    "KeyspaceNotFound",
    "NotInteger",
    "OneShot",
    "OutcomeUnknown",
    "Overflow",
    "Position",
    "Row",
    "Snapshot",
    "Span",
    "Tls",
    "TooOld",
    "Transaction",
    "Unsupported",
    "Value",
    "pack",
    "unpack",
]
