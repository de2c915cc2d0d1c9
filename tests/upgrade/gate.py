"""Upgrades a cluster of a released binary to a new one, node by node and under load."""

import argparse
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dataset import Dataset, expect
from harness.cluster import STORES, Cluster, CommandFailed, started
from harness.process import Process, tail
from harness.sick import DIES_IN_INGESTION, Sickly
from harness.wait import wait_for
from interface_cli import run
from load import BOUNDS, under_load
from serializable import COORDINATOR_LEVEL, race_commits, run_workloads

# A configuration file as the first release reads it. Both builds are started with it.
CONFIG = """\
workers = 3
[engine]
block-cache = "32MiB"
wal-max = 134217728
[raft]
lease = "300ms"
[limits]
bytes-in-flight-max = "256 MB"
[log]
level = "info"
format = "text"
"""
# The node that joins, so that a replica has somewhere to move.
SPARE = 4
# The rows of a range whose snapshot is ingested as table files. From feature level 12 on, blob files hold such values.
LARGE_ROWS = {f"large/{row:03}": random.Random(row).randbytes(20_000).hex() for row in range(200)}
LARGE_BOUNDS = (b"large/", b"large0")
# The first level whose builds all ingest snapshots.
INGESTING_LEVEL = 11


def feature_level(cluster: Cluster) -> int:
    return int(cluster.ask("status")["feature_level"])


def agreed_level(cluster: Cluster) -> int:
    """Return the level of a new cluster, which is 0 until every node has reported."""
    wait_for("the nodes to agree on a feature level", lambda: feature_level(cluster))
    return feature_level(cluster)


def files(directory: Path) -> dict[Path, tuple[int, int]]:
    """Return the size of each file, and when it was last written."""
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in directory.iterdir()}


class Gate:
    """The steps. Commands are given with the old binary unless they need the new one."""

    def __init__(self, cluster: Sickly, old: str, new: str, flags: list[str], gap_max_ms: float) -> None:
        self.cluster, self.old, self.new, self.flags, self.gap_max_ms = cluster, old, new, flags, gap_max_ms
        self.builds = dict.fromkeys(STORES, old)
        self.level = agreed_level(cluster)
        self.data = Dataset(cluster)
        # Errors and gaps in planned restarts. They fail the gate at the end, so that one run shows all of them.
        self.disruptions: list[str] = []

    def run(self, new_level: int) -> None:
        self.cluster.split(*BOUNDS)
        self.data.write("o")
        self.data.leave_locks("o")
        self.restart(1, self.new)
        self.restart(1, self.old)
        self.restart(1, self.new)
        self.restart(2, self.new)
        self.mixed()
        self.restart(3, self.new)
        # If the new build has a higher level, only hold_features keeps the rollback from being refused.
        self.roll_back_in_installation()
        for store in (1, 2, SPARE):
            self.restart(store, self.old)
        self.check_large_rows(self.old)
        self.cluster.verify_replicas()
        for store in self.builds:
            self.restart(store, self.new)
        self.release_level(new_level)
        self.check_large_rows(self.new)
        self.data.check_locks()
        for binary in (self.new, self.old):
            self.data.check_rows(binary)
        self.cluster.verify_replicas()
        print("all data is there, and all replicas are equal")

    @contextmanager
    def step(self, name: str, is_restart: bool = False) -> Iterator[None]:
        """Run a step under load. A planned restart must not disturb clients. Only one step may change the level."""
        began = time.monotonic()
        with under_load(self.cluster, self.old) as reports:
            yield
        operations, errors, unknown = (sum(it[key] for it in reports) for key in ("ops", "errors", "unknown"))
        gap_ms = max(max(report["max_gap_ms"], report["max_range_gap_ms"]) for report in reports)
        summary = f"{name}: {operations} operations, {errors + unknown} errors, longest gap {gap_ms:.0f} ms"
        print(f"{summary} ({time.monotonic() - began:.0f} s)")
        if is_restart and (errors or unknown or gap_ms > self.gap_max_ms):
            self.disruptions.append(summary)
        expect(f"the feature level after '{name}'", feature_level(self.cluster), self.level)

    def start(self, store: int, binary: str) -> None:
        self.builds[store] = binary
        self.cluster.start(store, binary, self.flags)
        self.cluster.wait_until_ready()

    def stop(self, store: int) -> None:
        """Stop a node as an operator does."""
        self.cluster.ask("drain", store)
        node = self.cluster.nodes.pop(store)
        with node:
            node.send(signal.SIGTERM)
            node.finish()

    def restart(self, store: int, binary: str) -> None:
        build = "new" if binary == self.new else "old"
        with self.step(f"restart node {store} with the {build} build", is_restart=True):
            self.stop(store)
            self.start(store, binary)
            self.cluster.ask("drain", store, "--undo")
            self.cluster.wait_until_leading(store)

    def mixed(self) -> None:
        """Nodes 1 and 2 run the new build, and node 3 the old one."""
        with self.step("a new node joins"):
            self.start(SPARE, self.new)
        with self.step("the new build leads placement: split, merge, move"):
            self.lead_placement(1)
            # The first release does not read these spellings, but has to understand what is stored.
            self.cluster.ask("config", "set", "hold_features", "yes", binary=self.new)
            self.cluster.ask("config", "set", "split_size", "0.125G", binary=self.new)
            self.reshape(b"bank\x40")
        with self.step("the old build leads placement: split, merge, move"):
            self.lead_placement(3)
            expect("split_size", self.cluster.ask("config", "get", "split_size")[0]["value"], "128MiB")
            # This rewrites all stored settings, and must keep any that the old build does not know.
            self.cluster.ask("config", "set", "repair_after", "10m")
            self.reshape(b"bank\xc0")
        run_workloads(self.cluster, {"old": self.old, "new": self.new})
        if self.level >= COORDINATOR_LEVEL:
            race_commits(self.cluster)
        print("transactions of both builds are serializable")
        self.data.write("m")
        for store in (3, 1):
            self.kill(store)
        self.cluster.verify_replicas()

    def kill(self, store: int) -> None:
        def taken_over() -> bool:
            return all(described["leader_store"] not in (0, store) for described in self.cluster.ask("ranges"))

        with self.step(f"kill node {store}"):
            self.cluster.stop(store, signal.SIGKILL)
            wait_for("the other nodes to take over", taken_over)
            self.start(store, self.builds[store])

    def roll_back_in_installation(self) -> None:
        """Kill node 3 between two ingestions of one snapshot, and start the old build on its store."""
        cluster, node = self.cluster, self.cluster.nodes[3]
        cluster.split(*LARGE_BOUNDS)
        file = cluster.directory / "large.json"
        file.write_text(json.dumps([{"key": key, "value_hex": value} for key, value in LARGE_ROWS.items()]))
        cluster.ask("txn", "import", file, binary=self.new)
        range_id = cluster.range_of(LARGE_BOUNDS[0] + b"0")["id"]
        with self.step("kill node 3 while it installs a snapshot, and roll it back"):
            self.move(range_id, to_old=True, unless_there=True)
            self.move(range_id, to_old=False)
            source = cluster.ask("range", range_id)["replicas"][0]["store"]
            move = cluster.command_for("move-replica", range_id, source, 3)
            with cluster.sick(3, DIES_IN_INGESTION), Process(move, cluster.directory / "move.log"):
                wait_for("node 3 to die in an ingestion", lambda: not node.is_running())
            cluster.stop(3)
            expect("that the snapshot's files are left", any((cluster.directory / "node3/db").glob("incoming-*")), True)
            if self.level < INGESTING_LEVEL:
                print("this release cannot finish the installation, so the new build starts once")
                self.start(3, self.new)
                cluster.stop(3, signal.SIGTERM)
            self.start(3, self.old)
            self.move(range_id, to_old=True, unless_there=True)

    def check_large_rows(self, binary: str) -> None:
        rows = self.cluster.ask("txn", "scan", *map(bytes.decode, LARGE_BOUNDS), "--limit", 10_000, binary=binary)
        expect("that the large rows are intact", {row["key"]: row["value_hex"] for row in rows} == LARGE_ROWS, True)

    def lead_placement(self, store: int) -> None:
        """Make a store lead placement, by draining the group's other members."""
        others = [other for other in self.cluster.ask("status")["placement_stores"] if other != store]
        for other in others:
            self.cluster.ask("drain", other)
        wait_for(f"store {store} to lead placement", lambda: self.cluster.placement_leader() == store)
        for other in others:
            self.cluster.ask("drain", other, "--undo")

    def reshape(self, key: bytes) -> None:
        """Split a range that is under load, merge it again, and move a replica from old to new and back."""
        leader = self.cluster.placement_leader()
        halves = self.cluster.ask("split", f"0x{key.hex()}")
        left, right = halves["left"]["id"], halves["right"]["id"]
        wait_for("placement to list the new range", lambda: right in (it["id"] for it in self.cluster.ask("ranges")))
        self.cluster.ask("merge", left)
        # The range's leader sends the snapshot, so each build sends one to the other.
        self.move(left, to_old=True, unless_there=True)
        self.move(left, to_old=False)
        self.move(left, to_old=True)
        expect("the placement leader", self.cluster.placement_leader(), leader)

    def move(self, range_id: int, to_old: bool, unless_there: bool = False) -> None:
        """Move a replica to or from node 3. The balancer moves replicas too, so this tries until one move is done."""

        def moved() -> bool:
            stores = {replica["store"] for replica in self.cluster.ask("range", range_id)["replicas"]}
            absent = set(self.builds) - stores
            if unless_there and 3 in stores:
                return True
            if len(absent) != 1:
                return False
            (target,) = absent
            source, sender = (max(stores), min(stores)) if target == 3 else (3, 3)
            try:
                self.cluster.ask("transfer-leader", range_id, sender)
                self.cluster.ask("move-replica", range_id, source, target)
            except CommandFailed as error:
                print(f"trying again: {error}")
                return False
            return (target == 3) == to_old

        wait_for(f"a replica of range {range_id} to move", moved, interval=0.2)

    def release_level(self, new_level: int) -> None:
        """All nodes run the new build. Let the level rise, and check that the old build is refused if it does."""
        old_level, self.level = self.level, new_level
        with self.step("switch hold_features off"):
            expect("hold_features", self.cluster.ask("config", "get", "hold_features")[0]["value"], "on")
            self.cluster.ask("config", "set", "hold_features", "off", binary=self.new)
            wait_for(f"feature level {new_level}", lambda: feature_level(self.cluster) == new_level)
        self.data.write("n")
        if new_level == old_level:
            print(f"both builds have feature level {new_level}: it cannot rise, so the old build is not refused")
            return
        with self.step(f"the old build is refused at level {new_level}"):
            store, stated = self.cluster.directory / "node3", f"at feature level {new_level}"
            wait_for("the store to state the level", lambda: stated in (store / "FORMAT").read_text())
            self.stop(3)
            before = files(store / "db")
            ports = ("--listen", self.cluster.addresses[3], "--http", self.cluster.http_address(3))
            refused = run(self.old, "start", "--data-dir", store, *ports, *self.flags)
            if refused.returncode == 0 or stated not in refused.stderr or files(store / "db") != before:
                raise AssertionError(f"the old build did not refuse the store before opening it: {refused}")
            self.start(3, self.new)
            self.cluster.ask("drain", 3, "--undo")


def upgrade(directory: Path, old: str, new: str, gap_max_ms: float) -> None:
    (directory / "alone").mkdir()
    with started(Cluster(directory / "alone", new, [1])) as alone:
        new_level = agreed_level(alone)
    (directory / "node.toml").write_text(CONFIG)
    flags = ["--config", str(directory / "node.toml")]
    with started(cluster := Sickly(directory, old), flags=flags):
        gate = Gate(cluster, old, new, flags, gap_max_ms)
        print(f"feature levels: old {gate.level}, new {new_level}")
        if new_level < gate.level:
            raise AssertionError("the new build has a lower feature level than the release")
        gate.run(new_level)
    if gate.disruptions:
        lines = "\n".join(gate.disruptions)
        raise AssertionError(f"planned restarts had errors, or gaps over {gap_max_ms:.0f} ms:\n{lines}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="the released binary")
    parser.add_argument("new", help="the binary under test")
    parser.add_argument("--gap-ms", type=float, default=500, help="the longest gap that a planned restart may cause")
    arguments = parser.parse_args()
    # SIGTERM must stop the nodes too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="cribwork-upgrade-"))
    try:
        upgrade(directory, arguments.old, arguments.new, arguments.gap_ms)
    except Exception:
        for log in sorted(directory.glob("*.log")):
            print(f"--- {log}\n{tail(log, 8)}", file=sys.stderr)
        print(f"FAILED; the logs and stores are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    print("passed")


if __name__ == "__main__":
    main()
