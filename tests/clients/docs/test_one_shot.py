"""The gRPC call of docs/one-shot.md, through examples/one_shot.py."""

import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cribwork import Client
from cribwork.coordinator_pb2 import ApplyRequest, ApplyResponse

from harness import rpc
from harness.cluster import Cluster
from harness.markdown import REPOSITORY
from harness.wait import PATIENCE

PROGRAM = str(REPOSITORY / "examples/one_shot.py")
EXAMPLE = runpy.run_path(PROGRAM)


def balances(cluster: Cluster, *keys: str) -> list[int]:
    reads = cluster.ask("txn", "apply", *(word for key in keys for word in ("get", key)))["reads"]
    return [int(read["value"]) for read in reads]


def check_the_program(cluster: Cluster) -> None:
    def run(*words: str) -> tuple[int, str]:
        command = [sys.executable, PROGRAM, "--endpoints", cluster.endpoints, *words]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        return result.returncode, result.stdout + result.stderr

    cluster.ask("txn", "apply", "add", "alice", 100, "put", "name", "Ada")
    assert run("alice", "zoe", "70", "--receipt", "first") == (0, "alice = 30\nzoe = 70\n")
    status, output = run("alice", "zoe", "70", "--receipt", "first")
    assert (status, output.split()[:2]) == (0, ["already", "applied"])
    assert run("alice", "zoe", "70") == (1, "alice has less than 70\n")
    assert run("alice", "name", "1") == (1, "CW-ONESHOT-NOT-INTEGER: key name does not hold an integer\n")
    assert balances(cluster, "alice", "zoe") == [30, 70]


def check_bad_requests(cluster: Cluster) -> None:
    node, request = rpc.connect(cluster.addresses[1]), ApplyRequest
    for bad, text in [
        (request(), "no condition, change or get"),
        (request(conditions=[{"key": b"k", "absent": False}]), "condition 0 needs"),
        (request(changes=[{"key": b"k"}]), "change 0 needs"),
        (request(gets=[b""]), "the length must be"),
        (request(gets=[b"%d" % key for key in range(257)]), "257 keys"),
        (request(changes=[{"key": b"k", "put": bytes(5 << 20)}]), "bytes of keys and values"),
    ]:
        with pytest.raises(grpc.RpcError) as refusal:
            rpc.unary(node, "/cribwork.coordinator.Coordinator/Apply", bad, ApplyResponse)
        assert (refusal.value.code().name, text in refusal.value.details()) == ("INVALID_ARGUMENT", True)


def check_reflection(cluster: Cluster) -> None:
    list_services = b"\x3a\x00"
    with grpc.insecure_channel(cluster.addresses[1]) as channel:
        call = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
        assert b"cribwork.coordinator.Coordinator" in next(call(iter([list_services])))


def check_a_dying_coordinator(cluster: Cluster) -> None:
    """Every transfer is sent twice at once. Each goes to a random node, and one node is killed in their midst."""
    count = 60
    cluster.ask("txn", "apply", "add", "from", count)

    def send(turn: int) -> int:
        with Client(cluster.endpoints, timeout=PATIENCE) as db:
            applied = db.apply(EXAMPLE["transfer"]("from", "to", 1, f"receipts/{turn // 2}"))
        if turn == count // 2:
            cluster.stop(1)
        return applied.commit_ts

    with ThreadPoolExecutor(8) as pool:
        commits = list(pool.map(send, range(2 * count)))
    assert commits[::2] == commits[1::2]
    assert len(set(commits)) == count
    assert balances(cluster, "from", "to") == [0, count]


def test_any_node_coordinates(cluster: Cluster) -> None:
    check_the_program(cluster)
    check_bad_requests(cluster)
    check_reflection(cluster)
    check_a_dying_coordinator(cluster)
