"""kube-controller-manager rolls a Deployment out while the nodes under its API server restart."""

import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest

from etcd.apiserver import ApiServer, running_apiserver
from harness.cluster import STORES
from harness.etcd import EtcdCluster, running_etcd_cluster
from harness.process import Process
from harness.wait import wait_for
from network.loads import restart_as_planned
from tls.secure import issue

ROLLING_RESTARTS = 5
REPLICAS = 100
PODS = "/api/v1/namespaces/default/pods"
DEPLOYMENT = "/apis/apps/v1/namespaces/default/deployments/web"
READY = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
# A controller that has lost track of a write waits for five minutes.
ROLLOUT_SECONDS_MAX = 90


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path, issue(tmp_path / "certs")) as nodes:
        yield nodes


def controller_manager(server: ApiServer, directory: Path) -> Process:
    """It exits if it cannot renew its leader's lease."""
    flags = [f"--kubeconfig={server.write_kubeconfig()}", "--secure-port=0"]
    flags += ["--controllers=deployment,replicaset,serviceaccount,garbagecollector"]
    # At the default of 20 requests a second, few stops would meet a write.
    flags += ["--kube-api-qps=500", "--kube-api-burst=500"]
    return Process(["kube-controller-manager", *flags], directory / "kube-controller-manager.log")


def await_rollout(server: ApiServer, manager: Process, image: str) -> float:
    """Mark new pods as ready, as a kubelet would, until all have `image`. Return the seconds that it took."""

    def is_complete() -> bool:
        manager.check_running()
        pods = server.get(PODS)["items"]
        for pod in pods:
            if pod["status"]["phase"] == "Pending":
                assert server.patch(f"{PODS}/{pod['metadata']['name']}/status", READY) in (200, 404)
        status = server.get(DEPLOYMENT)["status"]
        counts = {status.get(field) for field in ("replicas", "updatedReplicas", "availableReplicas")}
        return counts == {REPLICAS} and [pod["spec"]["containers"][0]["image"] for pod in pods] == [image] * REPLICAS

    begun = time.monotonic()
    wait_for(f"the rollout of {image}", is_complete, interval=0.1, timeout=ROLLOUT_SECONDS_MAX)
    return time.monotonic() - begun


def server_errors(server: ApiServer) -> int:
    """Return how many requests the API server has answered with a status of 500 or more."""
    with server.open("/metrics") as response:
        counts = re.findall(r'^apiserver_request_total\{code="(\d+)".* (\d+)$', response.read().decode(), re.MULTILINE)
    assert counts
    return sum(int(requests) for status, requests in counts if int(status) >= 500)


def test_rollouts_complete_during_rolling_restarts(cluster: EtcdCluster, tmp_path: Path) -> None:
    images = (f"web:{version}" for version in count(1))
    with (
        running_apiserver(tmp_path, cluster.etcd()) as server,
        controller_manager(server, tmp_path) as manager,
        ThreadPoolExecutor(1) as thread,
    ):
        server.kubectl("create", "deployment", "web", "--image=web:0", f"--replicas={REPLICAS}")
        await_rollout(server, manager, "web:0")
        errors_before = server_errors(server)
        for number in range(1, ROLLING_RESTARTS + 1):
            seconds: list[float] = []
            # One rollout follows another, so that every stop meets one.
            for image in images:
                server.kubectl("set", "image", "deployment/web", f"web={image}")
                if not seconds:
                    restarts = [thread.submit(restart_as_planned, cluster, store) for store in STORES]
                seconds.append(await_rollout(server, manager, image))
                if restarts[-1].done():
                    break
            for restart in restarts:
                restart.result()
            print(f"rolling restart {number}: {len(seconds)} rollouts of {REPLICAS} pods, longest {max(seconds):.1f} s")
        # The controllers recover from most failed writes, so a complete rollout alone proves little.
        assert server_errors(server) == errors_before
