"""HAProxy, which gives each new TCP connection to the next node."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import Cluster
from harness.ports import free_address
from harness.process import Process, installed

# It closes no connection to a node that has failed its check, so the clients must notice a frozen node themselves.
CONFIG = """\
global
    maxconn 1000
    nbthread 1
listen cribwork
    bind {address}
    mode tcp
    balance roundrobin
    option redispatch 1
    option httpchk GET /health
    timeout connect 1s
    timeout client 1h
    timeout server 1h
    default-server check inter 1s downinter 200ms fall 2 rise 1
"""


def balancer_command(directory: Path, address: str, nodes: Mapping[str, str | None]) -> list[str]:
    """`nodes` maps each gRPC address to the node's HTTP address. With None, the check only connects."""
    lines = [CONFIG.format(address=address) if all(nodes.values()) else _without_http(address)]
    for number, (node, http) in enumerate(nodes.items(), 1):
        lines.append(f"    server node{number} {node}" + (f" port {http.split(':')[1]}\n" if http else "\n"))
    (config := directory / "haproxy.cfg").write_text("".join(lines))
    libraries = ":".join(map(str, installed("haproxy").glob("**/*-linux-gnu")))
    return ["env", f"LD_LIBRARY_PATH={libraries}", str(installed("haproxy/usr/sbin/haproxy")), "-db", "-f", str(config)]


def _without_http(address: str) -> str:
    return CONFIG.format(address=address).replace("    option httpchk GET /health\n", "")


@contextmanager
def balanced(cluster: Cluster) -> Iterator[str]:
    """Yield the address of a balancer in front of all nodes."""
    address = free_address()
    nodes = {node: cluster.http_address(store) for store, node in cluster.addresses.items()}
    with Process(balancer_command(cluster.directory, address, nodes), cluster.directory / "haproxy.log") as haproxy:
        haproxy.wait_until_listening(address)
        yield address
        haproxy.check_running()
