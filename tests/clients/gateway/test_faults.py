"""Both clients run a bank and a write-skew test through faults, and reach the nodes only through HAProxy."""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import product

import pytest
from cribwork import Client
from cribwork.coordinator_pb2 import CommitRequest
from cribwork.feed_pb2 import FollowResponse

from gateway.loads import PROGRAMS, Load
from gateway.proxy import Call, Handler, Proxy
from harness.balancer import balanced
from harness.cluster import STORES, Cluster
from harness.process import Process
from harness.wait import wait_for
from network.links import CLIENT_GROUP, blocked, can_cut

# The operations that each workload must complete during each fault, and the rounds of nine faults.
STEP, ROUNDS = (200, 5) if os.environ.get("NIGHTLY") else (20, 1)
FIRST_TRANSFER = b"op/0/0"
SPLITS = ["account/08", "op/", "shift/1/", "account/16", "shift/0/op/1", "op/2", "account/24", "shift/", "shift/1/op/3"]


@contextmanager
def killed(cluster: Cluster, store: int) -> Iterator[None]:
    cluster.stop(store)
    yield
    cluster.start(store)


@contextmanager
def frozen(cluster: Cluster, store: int) -> Iterator[None]:
    cluster.nodes[store].send(signal.SIGSTOP)
    yield
    cluster.nodes[store].send(signal.SIGCONT)


@contextmanager
def restarted(cluster: Cluster, store: int) -> Iterator[None]:
    cluster.ask("can-stop", store, "--wait")
    cluster.nodes[store].send(signal.SIGTERM)
    cluster.nodes[store].finish()
    yield
    cluster.start(store)


def check_blocked(cluster: Cluster, balancer: str) -> None:
    for address, status in [(balancer, 0), *((node, 1) for node in cluster.addresses.values())]:
        host, port = address.split(":")
        program = f"import socket; socket.create_connection(('{host}', {port}), {0.2 if status else 60})"
        with Process([sys.executable, "-c", program], cluster.directory / "probe.out", group=CLIENT_GROUP) as probe:
            probe.finish(status)


@pytest.mark.skipif(not can_cut(), reason="needs root, to give the clients their own group")
def test_no_anomaly_through_faults(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    with balanced(cluster) as address, blocked(cluster.addresses.values()), ExitStack() as stack:
        check_blocked(cluster, address)
        loads = {
            name: stack.enter_context(
                Load(name, cluster.directory, f"-endpoints={address}", f"-prefix={name}/", group=CLIENT_GROUP)
            )
            for name in PROGRAMS
        }

        def advance() -> float:
            begun = time.monotonic()
            for load, count in [(load, load.operations() + STEP) for load in loads.values()]:
                load.wait_for_operations(count)
            return time.monotonic() - begun

        advance()
        splits, waits = iter(SPLITS), []
        for _, fault, store in product(range(ROUNDS), (killed, frozen, restarted), STORES):
            with fault(cluster, store):
                waits.append(advance())
            wait_for("all nodes to catch up", lambda: all(map(cluster.has_caught_up, STORES)))
            if key := next(splits, None):
                cluster.split(*(f"{name}/{key}".encode() for name in loads))
        advance()
        summaries = {name: load.summary() for name, load in loads.items()}
    with capsys.disabled():
        print(f"\n{len(waits)} faults; the longest wait for {STEP} operations was {max(waits):.1f} s\n{summaries}")
    for summary in summaries.values():
        assert (summary["anomalies"] or [], summary["unknown"]) == ([], 0)
        assert min(summary["transfers"], summary["shift_moves"]) >= STEP
    cluster.verify_replicas()


def changed_commit(change: Callable[[CommitRequest], None]) -> Handler:
    def handle(call: Call) -> Iterator[bytes]:
        request = CommitRequest.FromString(call.request)
        change(request)
        call.request = request.SerializeToString()
        return call.forward()

    return handle


def commit_twice(call: Call) -> Iterator[bytes]:
    if not (request := CommitRequest.FromString(call.request)).read_keys and not request.read_spans:
        list(call.forward())
        request.id = os.urandom(len(request.id))
        call.request = request.SerializeToString()
    return call.forward()


def skip_changes(call: Call) -> Iterator[bytes]:
    for response in map(FollowResponse.FromString, call.forward()):
        kept = [change for change in response.changes if not change.key.endswith(FIRST_TRANSFER)]
        yield FollowResponse(changes=kept, checkpoint=response.checkpoint).SerializeToString()


# Each has a method, what the proxy does to it, and the anomaly that this must cause.
DEFECTS: dict[str, tuple[str, Handler, str]] = {
    "unchecked scans": ("Commit", changed_commit(lambda request: request.ClearField("read_spans")), "members"),
    "a repeated commit": ("Commit", commit_twice, "applied 2 times"),
    "a gap in the feed": ("Follow", skip_changes, "in the feed None"),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_the_python_workload_finds(defect: str, shared: Cluster, db: Client, proxy: Proxy, p: bytes) -> None:
    method, proxy.always[method], anomaly = DEFECTS[defect]
    with Load("python", shared.directory, f"-endpoints={proxy.address}", f"-prefix={p.decode()}", "-workers=8") as load:
        if anomaly == "members":
            wait_for("the workload to end by itself", lambda: not load.is_running())
        else:
            wait_for("the first transfer", lambda: db.snapshot().get(p + FIRST_TRANSFER))
        assert any(anomaly in text for text in load.summary(status=2)["anomalies"])
