"""The program in go/tlsprobe, which install.sh builds with each version of client-go."""

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from harness.cluster import Cluster
from harness.process import installed, run

VERSIONS = ("2026", "v207")


class Failed(NamedTuple):
    """The error that a client returned for a call."""

    error: str


def command(cluster: Cluster, version: str, options: Mapping[str, str]) -> list[str]:
    flags = (f"-{option}={value}" for option, value in {"endpoints": cluster.endpoints, **options}.items())
    return [str(installed(f"bin/tlsprobe-{version}")), *flags]


def probe(cluster: Cluster, version: str, name: str, options: Mapping[str, str], status: int = 0) -> str:
    """Write `name` with both clients, or run the action in `options`. Check the exit status, and return the output."""
    log = cluster.directory / f"tlsprobe-{name}.log"
    return run(command(cluster, version, {"name": name, **options}), log, status=status)


def outcomes(output: str) -> dict[str, Any]:
    """Return the result of each call that an action has reported, or `Failed`."""
    lines = map(json.loads, re.findall(r"^outcome: (.*)\n", output, re.MULTILINE))
    return {line["call"]: Failed(line["error"]) if "error" in line else line["result"] for line in lines}


def written(cluster: Cluster, name: str) -> list[str]:
    """Read the three keys of a probe with the `cribwork` command."""
    keys = [("kv", f"raw/{name}"), ("txn", f"a/{name}"), ("txn", f"z/{name}")]
    return [cluster.ask(space, "get", key)["value"] for space, key in keys]
