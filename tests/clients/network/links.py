"""Slow, distant and cut links on loopback."""

import os
import re
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import STORES, Cluster, started
from harness.etcd import EtcdCluster
from harness.ports import free_address
from harness.process import Process, installed
from packages.commands import ROOT_PATH, output
from tls.secure import SecureCluster, issue

# The firewall tells the nodes apart by their group, which is this plus the store id.
GROUPS = 61_000
# The group of the clients that `blocked` keeps from the nodes.
CLIENT_GROUP = GROUPS


def can_cut() -> bool:
    """Return whether this process may give each node its own group."""
    return Path("/proc/self/setgroups").read_text().strip() != "deny"


def _configure(command: str, stdin: str = "") -> str:
    is_private = os.environ.get("PRIVATE_NETWORK") and [name for _, name in socket.if_nameindex()] == ["lo"]
    assert is_private, "this test changes the network: run it with run.sh, which gives it a namespace"
    return output(*command.split(), stdin=stdin, env=ROOT_PATH)


def _port(address: str) -> str:
    return address.split(":")[1]


@contextmanager
def slow_link(megabits: int, target: str, source: str | None = None) -> Iterator[None]:
    """Pass the packets to `target`, and those from `source`, through one link with a queue of 50 ms."""
    rate = f"rate {megabits}mbit burst 64k"
    _configure("ip link set lo mtu 1500")
    _configure("tc qdisc add dev lo root handle 1: htb")
    try:
        _configure(f"tc class add dev lo parent 1: classid 1:1 htb {rate} cburst 64k")
        _configure(f"tc qdisc add dev lo parent 1:1 tbf {rate} latency 50ms")
        for match in [f"dport {_port(target)}", *([f"sport {_port(source)}"] if source else [])]:
            _configure(f"tc filter add dev lo parent 1: protocol ip u32 match ip {match} 0xffff flowid 1:1")
        yield
    finally:
        _configure("tc qdisc del dev lo root")
        _configure("ip link set lo mtu 65536")


def bytes_on_slow_link() -> int:
    """Return what the link has carried, including the packets' headers."""
    return int(re.findall(r"Sent (\d+)", _configure("tc -s class show dev lo classid 1:1"))[0])


def blocking_rules(addresses: Iterable[str], verdict: str = "drop") -> str:
    """Return the input of `nft -f` that keeps the processes of CLIENT_GROUP from these addresses."""
    rule = f"meta skgid {CLIENT_GROUP} tcp dport {{ {', '.join(map(_port, addresses))} }} {verdict}"
    return f"table inet block {{ chain out {{ type filter hook output priority 0;\n{rule}\n}}\n}}\n"


@contextmanager
def blocked(addresses: Iterable[str]) -> Iterator[None]:
    """Drop what the processes of CLIENT_GROUP send to these addresses. Needs root."""
    _configure("nft -f -", blocking_rules(addresses))
    try:
        yield
    finally:
        _configure("nft delete table inet block")


class Cuttable(Cluster):
    """Nodes whose links can be cut, while clients still reach all of them. Needs root."""

    def group(self, store: int) -> int:
        return GROUPS + store

    @contextmanager
    def cut(self, links: Iterable[tuple[int, int]]) -> Iterator[None]:
        """For each pair of stores, drop what the first sends to the gRPC port of the second."""
        rules = "".join(f"meta skgid {self.group(a)} tcp dport {_port(self.addresses[b])} drop\n" for a, b in links)
        _configure("nft -f -", f"table inet cut {{ chain out {{ type filter hook output priority 0;\n{rules}}}\n}}\n")
        try:
            yield
        finally:
            _configure("nft delete table inet cut")


class CuttableCluster(Cuttable, EtcdCluster):
    """Such nodes with etcd ports."""


class DistantCluster(SecureCluster):
    """Nodes with TLS that each other and all clients reach only through relays."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, issue(directory / "certs"))
        self.relays = {store: free_address() for store in STORES}
        self.endpoints = ",".join(self.relays.values())

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--advertise", self.relays[store], *flags])


@contextmanager
def distant_cluster(directory: Path, round_trip_ms: int) -> Iterator[DistantCluster]:
    """Start a cluster that has this round trip from `init` on. The relay does not delay TCP's own handshake."""
    cluster = DistantCluster(directory)
    routes = [f"{relay}={cluster.addresses[store]}" for store, relay in cluster.relays.items()]
    with Process([installed("bin/relay"), f"-round-trip={round_trip_ms}ms", *routes], directory / "relay.log") as relay:
        relay.wait_until_listening(cluster.relays[STORES[-1]])
        with started(cluster):
            yield cluster
