"""Strictly serializable transactions on a Cribwork cluster. Any node coordinates them, so one address is enough.

    def transfer(tx: cribwork.Transaction) -> None:
        if tx.get_int("alice") < 30:
            raise ValueError("alice has too little")
        tx.add("alice", -30)
        tx.add("bob", 30)

    with cribwork.Client("127.0.0.1:20160") as db:
        db.run(transfer)

A call retries and moves to other nodes until its timeout. If it raises `OutcomeUnknown`, its changes may have been
made. Any other `Error` means that the transaction has changed nothing.
"""

from ._blocking import Client, Feed, Snapshot, Transaction
from ._changes import Log, Ttl, Value
from ._client import AsyncClient
from ._events import Change, Checkpoint, Position
from ._feed import AsyncFeed
from ._one_shot import Applied, OneShot
from ._scan import Item, Row
from ._snapshot import AsyncSnapshot
from ._state import ConditionFailed, KeyState
from ._tls import Tls
from ._transaction import AsyncTransaction, LogEntry
from .errors import (
    Closed,
    DeadlineExceeded,
    Denied,
    Error,
    Fenced,
    HistoryDestroyed,
    InvalidRequest,
    KeyspaceNotFound,
    LogDamaged,
    NotInteger,
    OutcomeUnknown,
    Overflow,
    TooManyWaiters,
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
    "Fenced",
    "Float32",
    "HistoryDestroyed",
    "InvalidRequest",
    "Item",
    "Key",
    "KeyState",
    "KeyspaceNotFound",
    "Log",
    "LogDamaged",
    "LogEntry",
    "NotInteger",
    "OneShot",
    "OutcomeUnknown",
    "Overflow",
    "Position",
    "Row",
    "Snapshot",
    "Span",
    "Tls",
    "TooManyWaiters",
    "TooOld",
    "Transaction",
    "Ttl",
    "Unsupported",
    "Value",
    "pack",
    "unpack",
]
