"""Light loads from three clients. Each ends with a report in JSON."""

import json
import os
import signal
from typing import Any

from harness.cluster import Cluster
from harness.etcd import EtcdCluster
from harness.process import Process, installed
from harness.wait import wait_for


def command(cluster: Cluster, *arguments: str) -> list[str]:
    """Return a `cribwork` command. Unlike those of `Cluster.ask`, it has the default timeouts."""
    return [os.environ["CRIBWORK"], f"--endpoints={cluster.endpoints}", "--output=json", *arguments]


def workload(cluster: Cluster, name: str, seconds: int, *flags: str) -> Process:
    arguments = command(cluster, "workload", name, f"--duration={seconds}s", *flags)
    return Process(arguments, cluster.directory / f"{name}.log")


def client_go(cluster: Cluster, action: str, *flags: str) -> Process:
    """Start an action of ../go/load, which fails at the first error."""
    common = [f"-endpoints={cluster.endpoints}", f"-log={cluster.directory / f'client-go-{action}.log'}", "-workers=2"]
    return Process([installed("bin/load"), action, *common, *flags], cluster.directory / f"{action}.log")


def clientv3(cluster: EtcdCluster, *stores: int, timeout: int) -> Process:
    """Write through the given nodes, or all, until the report is requested."""
    flags = [f"-endpoints={','.join(cluster.etcd(*stores).addresses)}", f"-timeout={timeout}s"]
    log = cluster.directory / f"clientv3{''.join(map(str, stores))}.log"
    return Process([installed("bin/etcd-check"), "writes", *flags], log)


def seconds_run(load: Process) -> int:
    """Return how long a workload has run: it prints one line a second."""
    return load.output().count(" ops, ")


def wait_for_second(load: Process, second: int) -> None:
    def reached() -> bool:
        load.check_running()
        return seconds_run(load) >= second

    wait_for(f"second {second} of {load.log.stem}", reached)


def report(load: Process) -> Any:
    return json.loads(load.finish().splitlines()[-1])


def restart_as_planned(cluster: Cluster, store: int) -> None:
    """Do one step of a rolling restart. The node is not drained first."""
    cluster.ask("can-stop", store, "--wait")
    cluster.nodes[store].send(signal.SIGTERM)
    cluster.nodes[store].finish()
    cluster.start(store)
    wait_for(f"store {store} to catch up", lambda: cluster.has_caught_up(store))
