"""Runs commands against three nodes, and collects JSON fields, exit codes, settings, routes, metrics and RPCs."""

import http.client
import json
import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from dataset import PREFIXES, Dataset
from harness import rpc
from harness.cluster import STORES, Cluster, CommandFailed, started
from harness.process import Process
from harness.wait import PATIENCE, wait_for
from interface_cli import run
from interface_wire import wire

# The node that joins, so that a replica has somewhere to move.
SPARE = 4
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
SHORT = ("--duration", "1s", "--workers", "4", "--ranges", "1")
# With one of these flags, a command prints a document of another shape.
SHAPING_FLAGS = (
    *("--cancel", "--count", "--if-needed", "--keys-only", "--namespace", "--revoked"),
    *("--dry-run", "--file", "--receipt"),
)


def fields(prefix: str, value: object) -> Iterator[str]:
    """Yield the path of everything in a JSON value, and the path again with its type unless the value is null."""
    yield prefix
    if value is not None:
        yield f"{prefix}: {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from fields(f"{prefix}.{key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from fields(f"{prefix}[]", inner)


class Observed(Cluster):
    """A cluster that adds what each command prints to `items`."""

    def __init__(self, directory: Path, binary: str, commands: set[str], stores: Sequence[int] = STORES) -> None:
        super().__init__(directory, binary, stores)
        self.commands = commands
        self.items: set[str] = set()

    def ask(self, *arguments: str | int | Path, binary: str | None = None) -> Any:
        words = [str(argument) for argument in arguments]
        timeout = [] if "--timeout" in words else ["--timeout", f"{PATIENCE / 2:.0f}s"]
        result = run(self._binary, "--endpoints", self.endpoints, "--output", "json", *timeout, *words)
        length = 2 if f"cribwork {' '.join(words[:2])}" in self.commands else 1
        command = " ".join([*words[:length], *(flag for flag in SHAPING_FLAGS if flag in words)])
        self.items.add(f"exit {result.returncode}")
        answers = self.add_lines(command, result.stdout)
        if result.returncode != 0:
            for line in result.stderr.splitlines()[-1:]:
                self.items.update(fields("json failure $", json.loads(line)) if line.startswith("{") else ())
            raise CommandFailed(result)
        return answers[-1] if answers else None

    def add_lines(self, source: str, text: str) -> list[Any]:
        """Record the fields of one JSON document per line, and return the documents."""
        documents = [json.loads(line) for line in text.splitlines()]
        for document in documents:
            self.items.update(fields(f"json {source} $", document))
        return documents

    def spawn(self, *words: str) -> Process:
        """Start a command in the background."""
        command = [self._binary, "--endpoints", self.endpoints, "--output", "json", "--timeout", f"{PATIENCE:.0f}s"]
        return Process([*command, *words], self.directory / f"{words[0]}.log")

    def status_of(self, *arguments: str | int) -> int:
        """Run a command that may fail, and return its exit code."""
        try:
            self.ask(*arguments)
        except CommandFailed as error:
            return error.status
        return 0

    def expect_exit(self, status: int, case: str, *arguments: str | int) -> None:
        """Record the exit code of a case. The list of a release then holds every later build to it."""
        if self.status_of(*arguments) == status:
            self.items.add(f"exit {status} for {case}")

    def get(self, address: str, route: str) -> str:
        with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
            connection.request("GET", route)
            response = connection.getresponse()
            body, kind = response.read().decode(), response.getheader("content-type", "").partition(";")[0]
        self.items.add(f"route GET {route} {response.status} {kind}")
        if kind == "application/json":
            self.items.update(fields(f"json GET {route} {response.status} $", json.loads(body)))
        return body

    def scrape(self) -> None:
        """Fetch every HTTP route of every running node."""
        for address in (self._http[store] for store in self.nodes):
            for route in json.loads(self.get(address, "/"))["endpoints"]:
                self.get(address, route)
            self.items.update(metrics(self.get(address, "/metrics")))


def metrics(text: str) -> Iterator[str]:
    """Yield each metric with its type, and its labels. A label shows only once the metric has a sample."""
    family = ""
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            family, kind = line.split()[2:]
            yield f"metric {family}: {kind}"
        elif not line.startswith("#"):
            yield from (f"metric {family} label {label}" for label in re.findall(r'[{,](\w+)="', line))


def exercise(binary: str, directory: Path, commands: set[str]) -> set[str]:
    cluster = Observed(directory, binary, commands)
    with started(cluster):
        _read_and_write(cluster)
        _run_workloads(cluster)
        _administer(cluster)
        if "cribwork rule" in commands:
            _place(cluster)
        cluster.items.update(wire(cluster.addresses[1]))
        cluster.scrape()
        _lose_a_node(cluster)
    stores = [str(directory / f"node{store}") for store in STORES]
    cluster.ask("store", "show", stores[0])
    # The nodes were killed, so the comparison may be incomplete.
    cluster.status_of("store", "compare", *stores)
    cluster.ask("store", "recover", stores[0])
    cluster.ask("demo", *SHORT, "--accounts", 20)
    return cluster.items


def _read_and_write(cluster: Observed) -> None:
    for api in ("kv", "txn"):
        cluster.ask(api, "put", "a", "1")
        cluster.ask(api, "get", "a")
        cluster.ask(api, "scan", "a", "b")
        cluster.ask(api, "delete", "a")
        cluster.expect_exit(1, f"{api} get of an absent key", api, "get", "a")
    cluster.expect_exit(64, "an unknown command", "no-such-command")
    cluster.expect_exit(64, "an invalid value", "range", "not-a-number")
    # The metric of routing errors appears only after the first one.
    with rpc.connect(cluster.addresses[1]) as channel:
        misrouted = rpc.kvrpcpb.RawGetRequest(context={"region_id": 1 << 40}, key=b"a")
        rpc.unary(channel, "/tikvpb.Tikv/RawGet", misrouted, rpc.kvrpcpb.RawGetResponse)
    data = Dataset(cluster)
    data.write("i")
    data.leave_locks("i")
    for start, _ in data.expected.locks:
        cluster.ask("txn", "show", start)
    if "cribwork top" in cluster.commands:
        _show_load(cluster)
        cluster.status_of("txn", "abort", data.expected.locks[-1][0], "--dry-run")
        cluster.status_of("txn", "abort", data.expected.locks[-1][0])
    held = f"{PREFIXES[0]}held"
    data.hold_lock(held)
    # On a busy machine the command may time out before it reports the lock.
    for timeout in ("1s", "2s", "4s") * 5:
        cluster.expect_exit(1, "a locked key", "txn", "put", held, "1", "--timeout", timeout)
        if "json failure $.conflict: object" in cluster.items:
            break


def _show_load(cluster: Observed) -> None:
    """Keep one key busy until every list of `top` has a row. The metrics of the load then have their labels too."""
    with cluster.spawn("workload", "kv", "--duration", f"{PATIENCE:.0f}s", "--workers", "2", "--keys", "1") as load:

        def is_shown() -> bool:
            load.check_running()
            shown = cluster.ask("top")
            return all(shown[name] for name in ("senders", "ranges", "keys", "transactions"))

        wait_for("the load to be shown", is_shown, interval=0.2)
        cluster.scrape()


def _run_workloads(cluster: Observed) -> None:
    cluster.ask("workload", "bank", *SHORT, "--accounts", 20)
    cluster.ask("workload", "kv", *SHORT, "--keys", 100)
    cluster.ask("workload", "ycsb", *SHORT, "--keys", 100, "--workload", "a")
    for name in ("register", "append", "skew"):
        cluster.ask("workload", name, *SHORT)
    # The hidden flag breaks serializability on purpose, so that the checker reports a violation.
    broken = ("--isolation", "serializable", "--without-refresh")
    cluster.expect_exit(2, "a violated invariant", "workload", "skew", *SHORT, *broken)


def _administer(cluster: Observed) -> None:
    cluster.items.update(f"setting cluster {setting['key']}" for setting in cluster.ask("config", "get"))
    cluster.ask("config", "set", "repair_after", "10m")
    halves = cluster.ask("split", "z")
    left, right = halves["left"]["id"], halves["right"]["id"]
    wait_for("placement to list the new range", lambda: right in (it["id"] for it in cluster.ask("ranges")))
    cluster.ask("merge", left)
    cluster.ask("transfer-leader", left, 2)
    cluster.ask("scatter", left)
    cluster.verify_replicas()
    cluster.start(SPARE)
    cluster.wait_until_ready()

    def moved() -> bool:
        # The balancer moves replicas too, so the command may be refused.
        stores = {replica["store"] for replica in cluster.ask("range", left)["replicas"]}
        absent = set(cluster.nodes) - stores
        return bool(absent) and cluster.status_of("move-replica", left, max(stores), min(absent)) == 0

    wait_for("a replica to move", moved, interval=0.2)
    cluster.ask("drain", 2)
    cluster.ask("drain", 2, "--undo")
    cluster.ask("decommission", SPARE)
    cluster.ask("nodes")
    cluster.ask("explain", "range", left)
    cluster.ask("explain", "store", 2)


def _place(cluster: Observed) -> None:
    cluster.ask("config", "reset", "repair_after")
    cluster.ask("can-stop", 3, "--wait")
    cluster.ask("rule", "set", "catalog", "--prefix", "catalog/", "--voters", 3)
    cluster.ask("rule", "list")
    cluster.ask("rule", "delete", "catalog")


def _lose_a_node(cluster: Observed) -> None:
    """Provoke the fields and labels that report an unreachable node."""
    cluster.stop(3, signal.SIGKILL)
    cluster.expect_exit(1, "verify with a node down", "verify")
    if "cribwork health" in cluster.commands:
        wait_for("the node to count as down", lambda: cluster.ask("status")["nodes_down"], interval=0.2)
        cluster.expect_exit(1, "health with a node down", "health")
        cluster.status_of("version")
        cluster.expect_exit(3, "can-stop with another node down", "can-stop", 2)
        cluster.ask("debug", "bundle", str(cluster.directory / "bundle.tar.gz"))
    cluster.scrape()
