"""Data that makes many files, and a backup that is killed part of the way through them."""

import json
import random
from collections.abc import Sequence
from pathlib import Path
from threading import Event

from backup.relay import Fault, Forward, Relay, Request
from harness.cluster import Cluster
from harness.process import Process
from harness.wait import PATIENCE, wait_for

VALUE_BYTES = 16 << 10


def fill(cluster: Cluster, prefixes: Sequence[bytes], size: int, first: int = 0) -> None:
    """Write `size` incompressible bytes of transactional keys, evenly under the prefixes."""
    rows = cluster.directory / "rows.jsonl"
    with rows.open("w") as file:
        for prefix in prefixes:
            for number in range(first, first + size // len(prefixes) // VALUE_BYTES):
                key = prefix + b"%08d" % number
                row = {"key_hex": key.hex(), "value_hex": random.Random(key).randbytes(VALUE_BYTES).hex()}
                print(json.dumps(row), file=file)
    cluster.ask("txn", "import", str(rows))
    rows.unlink()


def kill_after(command: Sequence[str], log: Path, relay: Relay, size: float, waiting: int = 1) -> None:
    """Run a backup, and kill it once the store has `size` bytes of its data files.

    The relay holds back all further data files, and the kill comes when `waiting` of them are on their way.
    """
    admitted: dict[str, int] = {}
    held: set[str] = set()
    killed, otherwise, before = Event(), relay.choose, relay.stored

    def hold(_request: Request, _forward: Forward) -> None:
        killed.wait(PATIENCE)

    def choose(request: Request) -> Fault | None:
        if request.uploads_data() and request.target not in admitted:
            if sum(admitted.values()) >= size:
                held.add(request.target)
                return hold
            admitted[request.target] = len(request.body)
        return otherwise(request)

    relay.choose = choose
    try:
        with Process(command, log) as backup:

            def is_due() -> bool:
                backup.check_running()
                return relay.stored - before >= size and len(held) >= waiting

            wait_for("the backup to get that far", is_due)
    finally:
        killed.set()
        relay.choose = otherwise
