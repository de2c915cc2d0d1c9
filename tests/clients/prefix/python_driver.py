"""The driver (see driver.py) of both Python packages. Arguments: the package and the endpoints.

Each package has its own interpreter, so only the one in use is imported.
"""

import asyncio
import os
import sys
from collections.abc import Callable, Iterable
from typing import Any

ABSENT = b"-"
ROWS_MAX = 1000

Calls = dict[str, Callable[..., Any]]


def pairs(words: tuple[bytes, ...]) -> dict[bytes, bytes]:
    return dict(zip(words[::2], words[1::2], strict=True))


def flat(rows: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
    return [word for row in rows for word in row]


def connect_tikv_python(endpoints: list[str]) -> Calls:
    import tikv

    raw = tikv.RawClient(endpoints, atomic=True)

    def delete_range(start: bytes, end: bytes) -> None:
        # A client in atomic mode refuses this call.
        with tikv.RawClient(endpoints) as plain:
            plain.delete_range(start, end)

    return {
        "close": raw.close,
        "get": lambda key: [raw.get(key) or ABSENT],
        "put": raw.put,
        "put_with_ttl": lambda key, value, seconds: raw.put(key, value, ttl=int(seconds)),
        "ttl": lambda key: [b"%d" % (raw.ttl(key) or 0)],
        "delete": raw.delete,
        "swap": lambda key, old, new: [
            raw.compare_and_swap(key, None if old == ABSENT else old, new).previous or ABSENT
        ],
        "batch_get": lambda *keys: flat(raw.get_many(keys).items()),
        "batch_put": lambda *words: raw.put_many(pairs(words)),
        "batch_delete": lambda *keys: raw.delete_many(keys),
        "delete_range": delete_range,
        "scan": lambda start, end, limit: flat(raw.scan(start, end, limit=int(limit))),
        "reverse_scan": lambda start, end, limit: flat(raw.scan(start, end, limit=int(limit), reverse=True)),
        "checksum": lambda start, end: [b"%d" % number for number in raw.checksum(start, end)],
    }


def connect_tikv_client(endpoints: list[str]) -> Calls:
    import tikv_client

    raw, transactions = tikv_client.RawClient.connect(endpoints), tikv_client.TransactionClient.connect(endpoints)

    def commit(*words: bytes) -> None:
        transaction = transactions.begin(pessimistic=False)
        for key, value in pairs(words).items():
            transaction.put(key, value)
        transaction.commit()

    def snapshot() -> Any:
        return transactions.snapshot(transactions.current_timestamp(), pessimistic=False)

    return {
        "get": lambda key: [raw.get(key) or ABSENT],
        "put": raw.put,
        "delete": raw.delete,
        "batch_get": lambda *keys: flat(raw.batch_get(list(keys))),
        "batch_put": lambda *words: raw.batch_put(pairs(words)),
        "batch_delete": lambda *keys: raw.batch_delete(list(keys)),
        "delete_range": raw.delete_range,
        "scan": lambda start, end, limit: flat(raw.scan(start, end, int(limit))),
        "txn_put": commit,
        "txn_get": lambda *keys: flat(snapshot().batch_get(list(keys))),
        "txn_scan": lambda start, end: flat(snapshot().scan(start, end, ROWS_MAX)),
    }


def serve(connect: Callable[[list[str]], Calls], endpoints: list[str]) -> None:
    calls: Calls = {}
    for line in sys.stdin.buffer:
        name, *arguments = line.split()
        try:
            if name == b"connect":
                calls, old = connect(endpoints), calls
                results = old["close"]() if "close" in old else None
            else:
                results = calls[name.decode()](*arguments)
            print("ok", b" ".join(results or []).decode(), flush=True)
        except Exception as error:
            print("error", repr(error), flush=True)


if __name__ == "__main__":
    asyncio.set_event_loop(asyncio.new_event_loop())
    serve({"tikv_client": connect_tikv_client, "tikv_python": connect_tikv_python}[sys.argv[1]], sys.argv[2].split(","))
    # tikv-client may crash while the interpreter shuts down.
    os._exit(0)
