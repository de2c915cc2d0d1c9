"""Runs what the first release does not have, on single nodes: feeds, backups, etcd, rights and the console."""

import json
import re
import signal
from pathlib import Path

from console.web import Web
from dataset import PREFIXES, Dataset
from gate import agreed_level
from harness.cluster import started
from harness.wait import wait_for
from interface_cluster import SHORT, Observed
from interface_http import console, gateway
from interface_wire import etcd_wire
from namespace import Namespace
from policy import Policy


def exercise_services(binary: str, sources: Path, directory: Path, commands: set[str]) -> set[str]:
    cluster, target = (Observed(directory / name, binary, commands, [1]) for name in ("source", "target"))
    cluster.directory.mkdir()
    target.directory.mkdir()
    policy, chain = Policy(cluster), str(directory / "chain")
    with started(cluster, flags=policy.flags):
        agreed_level(cluster)
        data, namespace = Dataset(cluster), Namespace(policy.etcd)
        _inspect(cluster)
        _read_and_write(cluster)
        _back_up(cluster, data, namespace, chain)
        with started(target):
            agreed_level(target)
            _restore(target, chain, policy.etcd)
            if "cribwork keyspace" in commands:
                _move_data(cluster, target, chain)
        cluster.ask("backup", "prune", chain, "--keep", 1)
        _run_workloads(cluster)
        if "cribwork top" in commands:
            _try_dry_runs(cluster, chain)
        _follow(cluster, data)
        cluster.items.update(etcd_wire(cluster.addresses[1], policy.etcd, sources, directory))
        cluster.items.update(gateway(Web(f"http://{policy.etcd}")))
        cluster.scrape()
        _secure(cluster, policy)
        web = Web(f"https://{cluster.http_address(1)}", policy.certs, "root")
        cluster.items.update(console(web, policy.ask("ranges")[0]["id"], data.changes[0].start_ts))
    return cluster.items | target.items


def _inspect(cluster: Observed) -> None:
    cluster.ask("init", "--if-needed")
    cluster.ask("health", "--wait")
    cluster.ask("version")
    cluster.ask("node-config")


def _read_and_write(cluster: Observed) -> None:
    rows = cluster.directory / "rows.jsonl"
    rows.write_text('{"key":"a","value":"1"}\n{"key_hex":"6100","value_hex":"ff"}\n')
    cluster.ask("kv", "put", "ab", "1", "--ttl", "1h", "--cf", "lock")
    for api in ("kv", "txn"):
        cluster.ask(api, "import", str(rows))
        cluster.ask(api, "export", "--prefix", "a")
        cluster.ask(api, "locate", "a")
        for flag in ("--keys-only", "--count"):
            cluster.ask(api, "scan", "--prefix", "a", flag)
    cluster.ask("kv", "ttl", "a")
    cluster.ask("kv", "cas", "a", "2", "--expect", "1")
    cluster.expect_exit(1, "kv cas of another value", "kv", "cas", "a", "2", "--absent")
    cluster.ask("txn", "apply", "get", "a", "put", "a", "2")
    cluster.expect_exit(1, "txn apply with a false condition", "txn", "apply", "absent", "a")


def _run_workloads(cluster: Observed) -> None:
    history = str(cluster.directory / "history.jsonl")
    cluster.ask("workload", "register", *SHORT, "--history", history)
    cluster.ask("workload", "check", history)
    cluster.ask("workload", "feed", "--commits", 5)


def _back_up(cluster: Observed, data: Dataset, namespace: Namespace, chain: str) -> None:
    # The first backup keeps no cursor, so a gap precedes the second. The third is an increment.
    cluster.ask("backup", "create", chain, "--no-cursor")
    for tag in "12":
        data.write(tag)
        namespace.write(tag)
        cluster.ask("backup", "create", chain)
    namespace.write("3")
    with cluster.spawn("backup", "follow", chain, "--interval", "1s") as follower:

        def has_written() -> bool:
            follower.check_running()
            return '"number"' in follower.output()

        wait_for("an increment", has_written)
        follower.send(signal.SIGTERM)
        for line in follower.finish().splitlines():
            if line.startswith("{"):
                cluster.add_lines("note" if "level" in json.loads(line) else "backup follow", line)
    cluster.ask("backup", "list", chain)
    cluster.ask("backup", "verify", chain)
    cluster.ask("backup", "verify", chain, "--against")


def _restore(target: Observed, chain: str, source_etcd: str) -> None:
    with target.spawn("restore", chain, "--rate-limit", "1B") as slow:

        def has_begun() -> bool:
            slow.check_running()
            is_importing = any(namespace["importing"] for namespace in target.ask("etcd", "list"))
            return is_importing and "unfinished_restore" in target.ask("status")

        wait_for("the restore to begin", has_begun, interval=0.2)
    target.ask("restore", "--cancel")
    for api in ("kv", "txn"):
        target.ask(api, "delete", "--all")
    target.ask("restore", chain)
    target.expect_exit(1, "a restore over existing keys", "restore", chain)
    target.ask("restore", chain, "--namespace", "default", "--as", "restored")
    target.ask("etcd", "import", "--from", f"http://{source_etcd}", "--namespace=imported")
    target.ask("etcd", "import", "--cancel", "--namespace=imported")
    target.ask("etcd", "list")


def _move_data(cluster: Observed, target: Observed, chain: str) -> None:
    """Run what came with keyspaces. The target has a restored copy of the cluster, and stands in for TiKV."""
    file, key, encrypted, state = (str(target.directory / name) for name in ("rows.csv", "key", "encrypted", "state"))
    cluster.ask("timestamp")
    for _ in range(2):
        cluster.ask("txn", "apply", "--receipt", "receipt", "add", "count", 1, "get", "count")
    for api in ("kv", "txn"):
        cluster.ask(api, "export", "--prefix", "a", "--file", file)
        cluster.ask(api, "import", file, "--dry-run")
    for selection in (["--txn"], ["--raw", "--tikv-enable-ttl=true"]):
        flags = (*selection, "--prefix", "a", "--replace", "--state", state)
        cluster.ask("tikv", "export", "--to", target.endpoints, *flags)
        cluster.ask("tikv", "import", "--from", target.endpoints, *flags)
    target.ask("etcd", "users", "default")
    target.ask("etcd", "delete", "restored")
    target.ask("restore", chain, "--namespace", "default", "--as", "restored", "--dry-run")
    target.ask("keyspace", "create", "shop")
    target.ask("keyspace", "list")
    target.ask("backup", "keygen", key)
    (recipient,) = re.findall(r"\bage1\w+", Path(key).read_text())
    target.ask("backup", "create", encrypted, "--recipient", recipient)
    for command in ("list", "verify"):
        target.ask("backup", command, encrypted, "--identity", key)
    target.ask("backup", "forget", encrypted)
    target.ask("keyspace", "delete", "shop", "--yes")
    target.ask("restore", encrypted, "--identity", key, "--keyspace", "shop", "--dry-run")


def _try_dry_runs(cluster: Observed, chain: str) -> None:
    """Run the dry runs that came with `top`, for the commands that delete or replace."""
    cluster.ask("keyspace", "create", "spare")
    for kind in ("user", "role"):
        cluster.ask(kind, "create", "spare")
    (cursor,) = cluster.ask("feed", "cursors")
    for command in (
        "kv delete --prefix a",
        "txn delete --prefix a",
        "keyspace delete spare",
        "user delete spare",
        "role delete spare",
        "etcd delete default",
        f"feed delete-cursor {cursor['name']}",
    ):
        cluster.ask(*command.split(), "--dry-run")
    for kind in ("user", "role"):
        cluster.ask(kind, "delete", "spare", "--yes")
    cluster.ask("backup", "prune", chain, "--keep", 1, "--dry-run")


def _follow(cluster: Observed, data: Dataset) -> None:
    cluster.ask("txn", "put", f"{PREFIXES[0]}text", "text")
    times = ("--after", data.changes[0].start_ts, "--until", data.timestamp())
    cluster.ask("feed", "follow", "--cursor", "c", "--prefix", PREFIXES[0], *times)
    cluster.ask("feed", "cursors")
    wait_for("the cursor's metrics", lambda: 'cursor="c"' in cluster.get(cluster.http_address(1), "/metrics"), 0.2)
    cluster.ask("feed", "delete-cursor", "c")
    cluster.expect_exit(1, "an absent cursor", "feed", "delete-cursor", "c")
    data.hold_lock(f"{PREFIXES[0]}held")
    wait_for("the lock to block feeds", lambda: cluster.ask("feed", "status")["blocker"], interval=0.2)


def _secure(cluster: Observed, policy: Policy) -> None:
    policy.write()
    policy.enforce()
    for command in ("cert list", "cert check", "whoami --user alice", "console"):
        policy.ask(*command.split())
    if "cribwork user passwd" in cluster.commands:
        policy.ask("user", "passwd", "alice", "--delete")
    certs = ("--certs-dir", str(policy.certs))
    cluster.expect_exit(1, "a certificate for another host", "cert", "check", "--host", "other.invalid", *certs)
    cluster.expect_exit(1, "a missing right", "txn", "get", "a", "--user", "alice", *certs)
    cluster.add_lines("audit.log", (cluster.directory / "node1/audit.log").read_text().rpartition("\n")[0])
