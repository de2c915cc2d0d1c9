"""clientv3 calls, watches and a mutex, recorded while nodes are killed and paused. check/history.go judges them."""

import json
import os
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from harness.cluster import STORES
from harness.etcd import EtcdCluster, running_etcd_cluster
from harness.process import Process, installed
from harness.wait import wait_for

ROUNDS = 12 if os.environ.get("NIGHTLY") else 1
SEED = int(os.environ.get("SEED", "1"))
# How many reads and writes a node must answer before the next step.
CALLS = 20


class Recorder:
    """The program that makes the calls. It prints its counts as lines of JSON."""

    def __init__(self, process: Process, cluster: EtcdCluster) -> None:
        self._process = process
        self._cluster = cluster
        wait_for("the first counts", self._counts)

    def _counts(self) -> Any:
        self._process.check_running()
        lines = self._process.output().split("\n")[:-1]
        return json.loads(lines[-1]) if lines else None

    def wait_for_progress(self, stores: Iterable[int]) -> None:
        """Wait until each of the nodes has answered more reads and writes, and the mutex has had another holder."""
        before = self._counts()
        wanted = [(kind, STORES.index(store)) for store in stores for kind in ("reads", "writes")]

        def progressed() -> bool:
            for node in self._cluster.nodes.values():
                node.check_running()
            now = self._counts()
            return now["holds"] > before["holds"] and all(now[k][at] >= before[k][at] + CALLS for k, at in wanted)

        wait_for(f"progress beyond {before}", progressed, interval=0.1)


def interrupt(recorder: Recorder, store: int, stop: Callable[[int], None], resume: Callable[[int], None]) -> None:
    stop(store)
    recorder.wait_for_progress(set(STORES) - {store})
    resume(store)
    recorder.wait_for_progress(STORES)


def kill_all(recorder: Recorder, cluster: EtcdCluster) -> None:
    for store in STORES:
        cluster.stop(store)
    for store in STORES:
        cluster.start(store)
    recorder.wait_for_progress(STORES)


def test_histories_are_linearizable_under_kills_and_pauses(tmp_path: Path) -> None:
    choices = random.Random(SEED)
    with running_etcd_cluster(tmp_path) as cluster:
        command = [str(installed("bin/etcd-check")), "histories", f"-seed={SEED}"]
        command += [f"-endpoints={','.join(cluster.etcd().addresses)}"]
        with Process(command, tmp_path / "histories.log") as process:
            recorder = Recorder(process, cluster)
            recorder.wait_for_progress(STORES)
            faults = [(cluster.stop, cluster.start), (cluster.pause, cluster.resume)]
            for _ in range(ROUNDS):
                for fault in faults:
                    interrupt(recorder, cluster.etcd_leader(), *fault)
                follower = choices.choice(sorted(set(STORES) - {cluster.etcd_leader()}))
                interrupt(recorder, follower, *choices.choice(faults))
                kill_all(recorder, cluster)
            summary, verdict = process.finish().splitlines()[-2:]
        print(summary)
        assert verdict == "the history is valid"
        cluster.verify_replicas()
