"""Puts through the etcd port of every node, so that the followers always have writes on their way to the leader."""

import json
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event

from harness.cluster import STEADY, STORES
from harness.etcd import Endpoints, Gateway, encode
from harness.ports import free_address
from harness.wait import wait_for
from tls.secure import SecureCluster

WRITERS_PER_NODE = 4
# The load outlasts a change by this long, because a node closes outdated connections up to 3 s after it.
OVERRUN_SECONDS = 5


class ClusterWithEtcd(SecureCluster):
    """A cluster that has etcd ports, and no certificates yet."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, certs=None)
        self.etcd_addresses = {store: free_address() for store in STORES}

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--etcd-listen", self.etcd_addresses[store], *STEADY, *flags])


def _write(gateway: Gateway, done: Event) -> None:
    body = json.dumps({"key": encode("key"), "value": encode("value")}).encode()
    try:
        with closing(gateway.connect()) as connection:
            while not done.is_set():
                connection.request("POST", "/v3/kv/put", body)
                response = connection.getresponse()
                answer = response.read()
                assert response.status == 200, answer
    finally:
        done.set()


@contextmanager
def under_puts(cluster: ClusterWithEtcd) -> Iterator[None]:
    """Write in plaintext during the block and after it, and fail if a put fails."""
    gateways = [Gateway(Endpoints((address,))) for address in cluster.etcd_addresses.values()]
    # The check also opens each follower's stream to the leader.
    wait_for("the etcd ports to be healthy", lambda: all(gateway.is_healthy() for gateway in gateways))
    before, done = gateways[0].revision(), Event()
    with ThreadPoolExecutor(WRITERS_PER_NODE * len(gateways)) as threads:
        writers = [threads.submit(_write, gateway, done) for gateway in gateways * WRITERS_PER_NODE]
        try:
            yield
            done.wait(OVERRUN_SECONDS)
        finally:
            done.set()
        for writer in writers:
            writer.result()
    assert gateways[0].revision() > before
