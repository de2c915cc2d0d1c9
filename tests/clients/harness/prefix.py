"""Ranges inside a shared prefix: splits and merges among the keys of a test."""

import os
import random
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

from harness.cluster import Cluster, CommandFailed

# With this variable, the suites put their keys under its text.
KEY_PREFIX = os.environ.get("KEY_PREFIX", "").encode()


def raw_ranges(cluster: Cluster, prefix: bytes) -> list[Any]:
    """Return the ranges that start at a raw key with the prefix."""
    return [found for found in cluster.ask("ranges") if bytes.fromhex(found["start_hex"]).startswith(prefix)]


def try_split(cluster: Cluster, key: bytes) -> None:
    """Split at the raw and at the transactional key. Either fails if it is a bound already, or if a node is down."""
    for flags in (["--raw"], []):
        with suppress(CommandFailed):
            cluster.ask("split", *flags, f"0x{key.hex()}")


def try_merge(cluster: Cluster, prefix: bytes) -> bool:
    """Merge two neighbours among the raw-only ranges of the prefix. Return whether that has worked."""
    with suppress(CommandFailed):
        if candidates := raw_ranges(cluster, prefix)[:-1]:
            cluster.ask("merge", random.choice(candidates)["id"])
            return True
    return False


@contextmanager
def reshaped(cluster: Cluster, churns: bool = True) -> Iterator[Cluster]:
    """With KEY_PREFIX, divide its keys by their next byte, and, if it `churns`, keep splitting and merging there."""
    if not KEY_PREFIX:
        yield cluster
        return
    keys = [KEY_PREFIX + bytes([first]) for first in range(0, 256, 16)]
    for key in keys:
        try_split(cluster, key)
    assert len(raw_ranges(cluster, KEY_PREFIX)) >= len(keys), "KEY_PREFIX needs at least eight bytes of text"
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        if not churns:
            stop.set()
        churn = pool.submit(_churn, cluster, keys, stop)
        try:
            yield cluster
        finally:
            stop.set()
        churn.result()


def _churn(cluster: Cluster, keys: Sequence[bytes], stop: threading.Event) -> None:
    while not stop.wait(0.2):
        try_merge(cluster, KEY_PREFIX)
        try_split(cluster, random.choice(keys))
