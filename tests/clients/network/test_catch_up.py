"""A follower returns behind a slow link, in Cribwork and in etcd."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.cluster import STORES, running_cluster
from harness.etcd import CURRENT_ETCD, Endpoints, Gateway, GatewayError
from harness.ports import free_address
from harness.process import Process, installed
from harness.wait import wait_for
from network.links import bytes_on_slow_link, slow_link
from network.loads import client_go, report

MIB = 1 << 20
VALUE_BYTES = MIB // 8


def measure(missed: int, start: Callable[[], object], has_caught_up: Callable[[], bool]) -> tuple[float, float]:
    """Return the MiB sent, and the seconds from the start of the process."""
    begun = time.monotonic()
    start()
    wait_for("the follower to catch up", has_caught_up, interval=0.1)
    seconds, sent = time.monotonic() - begun, bytes_on_slow_link() / MIB
    assert sent >= missed, f"the follower counts as caught up after {sent:.1f} MiB"
    return sent, seconds


def cribwork(directory: Path, missed: int, megabits: int) -> tuple[float, float]:
    with running_cluster(directory, ranges=8) as cluster:
        cluster.stop(3, signal.SIGTERM)
        flags = [f"-keys={missed * MIB // VALUE_BYTES}", f"-value={VALUE_BYTES}", "-duration=3m"]
        with client_go(cluster, "fill", *flags) as fill:
            assert report(fill)["mib"] == missed
        with slow_link(megabits, cluster.addresses[3]):
            return measure(missed, lambda: cluster.start(3), lambda: cluster.has_caught_up(3))


def etcd(directory: Path, missed: int, megabits: int) -> tuple[float, float]:
    clients, peers = ({member: free_address() for member in STORES} for _ in range(2))
    gateways = {member: Gateway(Endpoints((address,))) for member, address in clients.items()}
    members = ",".join(f"{member}=http://{address}" for member, address in peers.items())

    def start(member: int) -> Process:
        flags = [f"--name={member}", f"--data-dir={directory}/etcd{member}", f"--initial-cluster={members}"]
        flags += [f"--{flag}-client-urls=http://{clients[member]}" for flag in ("listen", "advertise")]
        flags += [f"--{flag}-peer-urls=http://{peers[member]}" for flag in ("listen", "initial-advertise")]
        return stack.enter_context(Process([installed(CURRENT_ETCD), *flags], directory / f"etcd{member}.log"))

    def leads(member: int) -> bool:
        status = gateways[member].call("maintenance/status")
        return bool(status["leader"] == status["header"]["member_id"])

    def has_caught_up() -> bool:
        try:
            return gateways[follower].get("last", serializable=True) is not None
        except OSError, GatewayError:
            return False

    with ExitStack() as stack:
        processes = {member: start(member) for member in STORES}
        wait_for("etcd to be healthy", lambda: all(gateway.is_healthy() for gateway in gateways.values()))
        follower, _, leader = sorted(STORES, key=leads)
        processes[follower].stop(signal.SIGTERM)
        for number in range(missed * MIB // VALUE_BYTES):
            gateways[leader].put(str(number), os.urandom(VALUE_BYTES))
        gateways[leader].put("last", "written")
        # etcd's leader sends entries on connections that the follower opens.
        with slow_link(megabits, peers[follower], source=peers[leader]):
            return measure(missed, lambda: start(follower), has_caught_up)


@pytest.mark.parametrize(("missed", "megabits"), [(16, 10), (96, 100)])
def test_a_follower_catches_up_with_little_sent_twice(missed: int, megabits: int, tmp_path: Path) -> None:
    (sent, seconds), (etcd_sent, etcd_seconds) = (run(tmp_path, missed, megabits) for run in (cribwork, etcd))
    print(
        f"{missed} MiB at {megabits} Mbit/s: {sent:.1f} MiB ({sent / missed:.2f} times) in {seconds:.1f} s; "
        f"etcd {etcd_sent:.1f} MiB in {etcd_seconds:.1f} s"
    )
    assert sent <= 1.3 * missed
