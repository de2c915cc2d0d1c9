"""The program in go/tlsprobe, which install.sh builds with each version of client-go."""

from collections.abc import Mapping

from harness.cluster import Cluster
from harness.process import installed, run

VERSIONS = ("2026", "v207")


def probe(cluster: Cluster, version: str, name: str, files: Mapping[str, str], status: int = 0) -> str:
    """Write `name` with the raw and the transactional client, check the exit status, and return the output."""
    options = {"endpoints": cluster.endpoints, "name": name, **files}
    command = [str(installed(f"bin/tlsprobe-{version}")), *(f"-{option}={value}" for option, value in options.items())]
    return run(command, cluster.directory / f"tlsprobe-{name}.log", status=status)


def written(cluster: Cluster, name: str) -> list[str]:
    """Read the three keys of a probe with the `cribwork` command."""
    keys = [("kv", f"raw/{name}"), ("txn", f"a/{name}"), ("txn", f"z/{name}")]
    return [cluster.ask(space, "get", key)["value"] for space, key in keys]
