"""Has a released binary write the store that tests/tests/e2e/released.rs opens.

Usage: store.py BINARY DIRECTORY
"""

import signal
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path
from typing import Any

from dataset import LONG_TTL_S, PREFIXES, Dataset, RawRow
from fixture import save
from gate import agreed_level
from harness.cluster import Cluster, CommandFailed, started
from harness.wait import wait_for
from interface_cli import has_command, run
from large_values import LargeValues
from namespace import Namespace
from policy import Policy
from receipts import Receipts
from tenants import Tenants, has_tenants

# The test must find the history, the locks and the ranges as they were, however old the store is.
SETTINGS = {"replication_factor": "1", "gc_life_time": "0s", "merge": "off"}
ETCD_SETTINGS = {"etcd_history": "0s"}
# The prefixes of each cursor.
CURSORS = {"whole": ("d/",), "two/spans": (PREFIXES[0], PREFIXES[2])}
# The first level with blob files and with `Commit`.
BLOB_AND_COMMIT_LEVEL = 12


class Services:
    """What the first release does not have: an etcd namespace, a security policy and cursors."""

    def __init__(self, binary: str, data: Dataset, policy: Policy) -> None:
        self.binary, self.data, self.policy = binary, data, policy
        self.namespace = Namespace(policy.etcd)
        self.began = data.timestamp()
        self.checkpoints: dict[str, int] = {}

    def write_first_half(self) -> None:
        self.namespace.write("1")
        self.namespace.compact(3)
        self.policy.write()
        self.advance("whole", self.data.changes[0].commit_ts)

    def write_second_half(self) -> None:
        self.namespace.write("2")
        # The cursor stops before the first lock, which the feed would resolve.
        self.advance("two/spans", self.data.expected.locks[0][0] - 1)

    def advance(self, cursor: str, checkpoint: int) -> None:
        flags = [f"--cursor={cursor}", f"--max-lag={LONG_TTL_S}s", f"--after={self.began}", f"--until={checkpoint}"]
        flags += [f"--prefix={prefix}" for prefix in CURSORS[cursor]]
        result = run(self.binary, "feed", "follow", "--endpoints", self.data.cluster.endpoints, *flags)
        if result.returncode != 0:
            raise CommandFailed(result)
        self.checkpoints[cursor] = checkpoint

    def finish(self) -> dict[str, Any]:
        cursors = []
        for listed in self.data.cluster.ask("feed", "cursors"):
            prefixes, checkpoint = CURSORS[listed["name"]], self.checkpoints[listed["name"]]
            stored = {key: listed[key] for key in ("name", "generation", "max_lag_ms", "spans")}
            pending = sorted(
                it for it in self.data.changes if it.commit_ts > checkpoint and it.key.startswith(prefixes)
            )
            cursors.append({"stored": stored | {"checkpoint": checkpoint}, "changes": list(map(asdict, pending))})
        return {"etcd": self.namespace.expected(), "cursors": cursors, "policy": self.policy.enforce()}


def keep_one_node(cluster: Cluster, flags: list[str]) -> None:
    """Store a rule, which needs three nodes. Then make the first node a cluster of its own, as after a disaster."""
    for store in (2, 3):
        cluster.start(store)
    cluster.wait_until_ready()
    cluster.ask("rule", "set", "catalog", "--prefix", "catalog/", "--voters", 3)
    wait_for("the rule's bounds", lambda: "being split" not in str(cluster.ask("rule", "list")))
    for store in (3, 2, 1):
        cluster.stop(store)
    cluster.ask("store", "recover", cluster.directory / "node1", "--yes")
    cluster.start(1, flags=flags)
    cluster.wait_until_ready()


def split_raw_keys(data: Dataset) -> None:
    """Put a range bound between two raw keys that share more than eight bytes."""
    for key in ("raw bound 1", "raw bound 2"):
        data.cluster.ask("kv", "put", key, key)
        data.expected.raw.append(RawRow("default", key, key.encode().hex(), 0))
    data.cluster.ask("split", "--raw", "raw bound 2")


def write(directory: Path, binary: str) -> dict[str, Any]:
    cluster = Cluster(directory, binary, [1])
    tenants = Tenants(cluster) if has_tenants(binary) else None
    policy = Policy(cluster) if has_command(binary, "etcd") else None
    flags, settings = (policy.flags, SETTINGS | ETCD_SETTINGS) if policy else ([], SETTINGS)
    if tenants:
        flags, settings = flags + tenants.flags, settings | {"hold_features": "on"}
    with started(cluster, flags=flags):
        level = agreed_level(cluster)
        if tenants:
            keep_one_node(cluster, flags)
            tenants.create()
            tenants.write("1")
        for key, value in settings.items():
            cluster.ask("config", "set", key, value)
        data = Dataset(cluster)
        services = Services(binary, data, policy) if policy else None
        large, receipts = (LargeValues(cluster), Receipts(cluster)) if level >= BLOB_AND_COMMIT_LEVEL else (None, None)
        # A clean stop puts the first half into table files. A kill leaves the second half in the write-ahead log.
        data.write("1")
        if services:
            services.write_first_half()
        if large and receipts:
            large.write()
            receipts.write("1")
        data.leave_locks("1")
        cluster.stop(1, signal.SIGTERM)
        cluster.start(1, flags=flags)
        cluster.wait_until_ready()
        data.write("2")
        if services:
            services.write_second_half()
        if tenants:
            tenants.write("2")
            split_raw_keys(data)
        if receipts:
            receipts.write("2")
        data.leave_locks("2")
        data.check_locks()
        expected = asdict(data.expected) | {
            "cluster_id": cluster.ask("status")["cluster_id"],
            "range_starts": [described["start_hex"] for described in cluster.ask("ranges")],
            "settings": settings,
        }
        if tenants:
            rules = [{key: it[key] for key in ("name", "rule")} for it in cluster.ask("rule", "list")]
            expected |= {"feature_level": level, "rules": rules, "tenants": tenants.expected()}
        if large and receipts:
            expected |= {"large": large.expected(), "receipts": receipts.expected()}
        if services:
            expected |= services.finish()
        cluster.stop(1, signal.SIGKILL)
    return expected


def main(binary: str, output: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        save(Path(directory) / "node1", output, write(Path(directory), binary))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
