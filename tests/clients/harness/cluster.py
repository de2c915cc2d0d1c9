"""A cluster of three `cribwork start` processes on loopback."""

import http.client
import json
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from harness.ports import free_address
from harness.process import Process, environment
from harness.wait import PATIENCE, wait_for

STORES = (1, 2, 3)
# run.sh sets the variable. Benchmarks do not, so they measure the default.
NODE_SETTINGS = {"CRIBWORK_WORKERS": os.environ["NODE_WORKERS"]} if "NODE_WORKERS" in os.environ else {}
# The flags of a node that keeps its leaderships through a stall of some seconds.
STEADY = ("--config", str(Path(__file__).with_name("steady.toml")))


class CommandFailed(RuntimeError):
    """A `cribwork` command exited with a status other than 0."""

    def __init__(self, result: subprocess.CompletedProcess[str]) -> None:
        super().__init__(f"{result.args} exited with {result.returncode}: {result.stdout}{result.stderr}")
        self.status = result.returncode


class Cluster:
    """The nodes, by store id. Unless a binary is given, the environment variable CRIBWORK names it."""

    # For every command, and for the wait until the nodes are ready.
    global_flags: Sequence[str] = ()
    patience = PATIENCE

    def __init__(self, directory: Path, binary: str | None = None, stores: Sequence[int] = STORES) -> None:
        self.directory = directory
        self.addresses = {store: free_address() for store in stores}
        self.endpoints = ",".join(self.addresses.values())
        self.nodes: dict[int, Process] = {}
        self._http = {store: free_address() for store in stores}
        self._binary = binary or os.environ["CRIBWORK"]

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        """Start a node, for the first time or again. A node that is not one of the first joins the cluster."""
        if store not in self.addresses:
            self.addresses[store], self._http[store] = free_address(), free_address()
        command = [binary or self._binary, "start", "--data-dir", str(self.directory / f"node{store}"), *flags]
        command += ["--join", self.endpoints, "--listen", self.addresses[store], "--http", self._http[store]]
        log = self.directory / f"node{store}.log"
        self.nodes[store] = Process(command, log, self.settings(store), group=self.group(store))
        self.nodes[store].wait_until_listening(self.addresses[store])

    def settings(self, store: int) -> dict[str, str]:
        """Return the environment variables with which a node runs."""
        return NODE_SETTINGS

    def group(self, store: int) -> int | None:
        """Return the group id with which a node runs, or None for that of this process."""
        return None

    def http_address(self, store: int) -> str:
        return self._http[store]

    def stop(self, store: int, number: signal.Signals = signal.SIGKILL) -> None:
        self.nodes[store].stop(number)
        del self.nodes[store]

    def command_for(self, *arguments: str | int | Path, binary: str | None = None) -> list[str]:
        command = [binary or self._binary, "--endpoints", self.endpoints, "--output", "json", *self.global_flags]
        return [*command, *map(str, arguments)]

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        """Run a `cribwork` command and return its JSON answer."""
        command = self.command_for("--timeout", f"{self.patience:.0f}s", *arguments, binary=binary)
        result = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)
        if result.returncode != 0:
            raise CommandFailed(result)
        return json.loads(result.stdout or "null")

    def split(self, *keys: bytes) -> None:
        for key in keys:
            self.ask("split", f"0x{key.hex()}")

    def range_of(self, key: bytes) -> Any:
        """Return the range that holds a raw key, or a transactional key of at most 8 bytes."""
        return [found for found in self.ask("ranges") if bytes.fromhex(found["start_hex"]) <= key][-1]

    def leader_of(self, key: bytes) -> int:
        while not (store := int(self.range_of(key)["leader_store"])):
            self.wait_until_ready()
        return store

    def placement_leader(self) -> int:
        return int(self.ask("status")["placement_leader"])

    def wait_until_ready(self) -> None:
        wait_for("the nodes to be ready", lambda: all(map(self._is_ready, self.nodes)), timeout=self.patience)
        wait_for("every range to have a leader", lambda: self.ask("status")["leaderless"] == 0)

    def ignore_slow_disks(self) -> None:
        """Other tests' writes can slow one node's syncs. It would then get no leaders for a minute."""
        self.ask("config", "set", "slow_sync", "0s")

    def wait_until_leading(self, store: int) -> None:
        """Wait until a store leads a range, which takes several seconds after a restart."""
        wait_for(f"store {store} to lead", lambda: any(it["leader_store"] == store for it in self.ask("ranges")))

    def verify_replicas(self) -> None:
        """Fail if the replicas of a range differ."""

        def compared() -> bool:
            try:
                return bool(self.ask("verify")["ok"])
            except CommandFailed as error:
                # Status 1 means that a replica is still catching up.
                if error.status == 1:
                    return False
                raise

        wait_for("all replicas to be compared", compared, interval=0.5)

    def has_caught_up(self, store: int) -> bool:
        return self._is_ready(store, "/ready?caught-up")

    def page(self, store: int, path: str) -> tuple[int, str]:
        """Return the status and the body of a response from a node's HTTP port."""
        with closing(http.client.HTTPConnection(self._http[store], timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def _is_ready(self, store: int, probe: str = "/ready") -> bool:
        self.nodes[store].check_running()
        try:
            return self.page(store, probe)[0] == 200
        except OSError, http.client.IncompleteRead:
            return False


@contextmanager
def running_cluster(directory: Path, ranges: int = 1, flags: Sequence[str] = ()) -> Iterator[Cluster]:
    """Start and initialise a cluster. Fail at the end if a node has exited by itself or has panicked."""
    with started(Cluster(directory), ranges, flags) as cluster:
        yield cluster


@contextmanager
def started(cluster: Cluster, ranges: int = 1, flags: Sequence[str] = ()) -> Iterator[Cluster]:
    """As `running_cluster`, for a cluster of any size and binary."""
    try:
        for store in cluster.addresses:
            cluster.start(store, flags=flags)
        cluster.ask("init", "--ranges", ranges)
        cluster.wait_until_ready()
        yield cluster
        for node in cluster.nodes.values():
            node.check_running()
            if "panicked" in node.log.read_text(errors="replace"):
                raise RuntimeError(f"a node has panicked, see {node.log}")
    finally:
        for store in list(cluster.nodes):
            cluster.stop(store)
