"""Commands that print JSON lines."""

import json
import os
import subprocess
from typing import Any

from harness.cluster import Cluster, CommandFailed
from harness.process import environment
from harness.wait import PATIENCE

# A timestamp is Unix milliseconds followed by this many bits.
LOGICAL_BITS = 18


def unix_seconds(timestamp: int) -> float:
    return (timestamp >> LOGICAL_BITS) / 1000


def command(cluster: Cluster, *arguments: str | int) -> list[str]:
    return [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", *map(str, arguments)]


def json_lines(cluster: Cluster, *arguments: str | int) -> list[Any]:
    words = command(cluster, "--timeout", f"{PATIENCE:.0f}s", *arguments)
    result = subprocess.run(words, capture_output=True, text=True, env=environment(), check=False, timeout=PATIENCE)
    if result.returncode != 0:
        raise CommandFailed(result)
    return [json.loads(line) for line in result.stdout.split("\n")[:-1]]


def now(cluster: Cluster) -> int:
    """Return a new timestamp. It writes one key, which is outside the prefixes of the tests."""
    return int(cluster.ask("txn", "apply", "put", "now", "")["commit_ts"])


def export(cluster: Cluster, *arguments: str | int) -> dict[bytes, bytes]:
    def field(row: dict[str, str], name: str) -> bytes:
        return row[name].encode() if name in row else bytes.fromhex(row[f"{name}_hex"])

    return {field(row, "key"): field(row, "value") for row in json_lines(cluster, "txn", "export", *arguments)}
