"""Planned restarts under clientv3, client-go and the Rust client, all at once."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.cluster import STORES
from harness.etcd import EtcdCluster, running_etcd_cluster
from harness.process import Process
from network.loads import client_go, clientv3, report, restart_as_planned, seconds_run, wait_for_second, workload

RESTARTS = 30
# Most loads run for a fixed time, so the test repeats them until it has seen enough restarts.
ROUND_SECONDS = 30


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path) as nodes:
        nodes.split(b"4", b"8", b"bank", b"bank\x55", b"bank\xaa", b"c")
        yield nodes


def one_round(cluster: EtcdCluster, restarts: int, succeeded: Counter[str], failed: Counter[str]) -> int:
    """Return `restarts` plus the restarts that began and ended under all loads."""
    with ExitStack() as stack:
        own = {
            name: stack.enter_context(workload(cluster, name, ROUND_SECONDS, "--workers=2", "--ranges=1"))
            for name in ("bank", "register")
        }
        go = {
            action: stack.enter_context(client_go(cluster, action, "-keys=1000", f"-duration={ROUND_SECONDS + 2}s"))
            for action in ("put", "transfer")
        }
        for load in own.values():
            wait_for_second(load, 2)
        while restarts < RESTARTS and all(map(Process.is_running, [*own.values(), *go.values()])):
            restart_as_planned(cluster, STORES[restarts % len(STORES)])
            if max(map(seconds_run, own.values())) >= ROUND_SECONDS - 1:
                break
            restarts += 1
        for name, load in own.items():
            result = report(load)
            assert result["ok"], result
            succeeded[name] += result["ops"]
            failed.update({f"{name} {outcome}": result[outcome] for outcome in ("errors", "unknown")})
        for action, load in go.items():
            try:
                succeeded[f"client-go {action}"] += report(load)["operations"]
            except RuntimeError as error:
                failed[str(error)] += 1
    return restarts


def test_no_request_fails(cluster: EtcdCluster) -> None:
    restarts, succeeded, failed = 0, Counter[str](), Counter[str]()
    with clientv3(cluster, timeout=10) as writer:
        while restarts < RESTARTS:
            before, restarts = restarts, one_round(cluster, restarts, succeeded, failed)
            assert restarts > before, f"a round has seen no restart: {failed}"
        result = report(writer)
    succeeded["clientv3"] = result["operations"]
    failed.update({f"clientv3 {error}": count for error, count in result["errors"].items()})
    print(f"{restarts} restarts: {failed.total()} failed or undetermined {dict(+failed)}; succeeded {dict(succeeded)}")
    print(f"clientv3's longest gap: {result['gap_ms']} ms")
    assert all(succeeded.values())
    assert failed.total() == 0
