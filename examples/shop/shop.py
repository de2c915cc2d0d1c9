"""The shop's business. Each function with a `tx` is one transaction.

A comment at the end of a line names the mechanism that it serves.
"""

import json
import secrets
from typing import Any

from cribwork import Client, LogEntry, Transaction, unpack

SESSION_SECONDS = 3600
ORDERS_PER_MINUTE = 100
PAGE_ROWS = 20
LOW_STOCK = 5
CATALOGUE_SECONDS = 5


class NotLoggedIn(Exception):
    pass


def log_in(tx: Transaction, user: str) -> str:
    token = secrets.token_hex(16)
    tx.put(("session", token), user, ttl=SESSION_SECONDS)  # session
    return token


def user_of(tx: Transaction, token: str) -> str:
    if (user := tx.get(("session", token))) is None:  # session
        raise NotLoggedIn  # session
    return user.decode()


def restock(tx: Transaction, item: str, amount: int) -> None:
    tx.add(("stock", item), amount)


def catalogue(db: Client) -> Any:
    if (text := db.get(("cache", "catalogue"))) is None:  # cache
        text = json.dumps({unpack(key)[1]: int(stock) for key, stock in db.snapshot().scan(("stock",))}).encode()
        db.put(("cache", "catalogue"), text, ttl=CATALOGUE_SECONDS)  # cache
    return json.loads(text)


def order(tx: Transaction, token: str, item: str) -> LogEntry:
    """It reads only the session, so orders do not conflict, even for the same item."""
    user = user_of(tx, token)
    tx.expect_at_most(("rate", user), ORDERS_PER_MINUTE - 1).add(("rate", user), 1, ttl=60)  # rate limit
    tx.expect_at_least(("stock", item), 1).add(("stock", item), -1)
    return tx.append("orders", json.dumps({"user": user, "item": item}))  # queue


def ship(tx: Transaction) -> int:
    """Wait for the next order, and make its parcel. One commit does both, so each order gets exactly one."""
    number, text = tx.first(("orders",), after=tx.get_int("shipped")) or tx.wait()  # queue
    tx.put("shipped", number)  # queue
    ordered = json.loads(text)
    tx.append(("parcels", ordered["user"]), json.dumps({"order": number, "item": ordered["item"]}))
    return int(number)


def parcels(tx: Transaction, token: str, after: int) -> list[Any]:
    rows = tx.scan(("parcels", user_of(tx, token)), after=after, limit=PAGE_ROWS)  # paging
    return [{"parcel": unpack(key)[2], **json.loads(text)} for key, text in rows]


def low_stock(tx: Transaction, me: str, seconds: float) -> list[str]:
    """Return the items to buy. Only the holder of a lock gets them, so that one buyer is active at a time."""
    if tx.get("buyer") not in (None, me.encode()):  # lock
        tx.wait()  # lock
    tx.put("buyer", me, ttl=seconds)  # lock
    return [str(unpack(key)[1]) for key, stock in tx.snapshot().scan(("stock",)) if int(stock) < LOW_STOCK]
