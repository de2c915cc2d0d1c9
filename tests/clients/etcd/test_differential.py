"""The same requests go to a real etcd and to Cribwork. check/normalise.go lists what may differ in the answers."""

import os
import subprocess
from pathlib import Path

from harness.cluster import STEADY
from harness.etcd import running_etcd, running_etcd_cluster
from harness.process import installed

OPERATIONS = 100_000 if os.environ.get("NIGHTLY") else 3_000
SEED = os.environ.get("SEED", "1")
PROGRESS_INTERVAL = "1s"


def test_the_checks_reject_wrong_answers_and_histories() -> None:
    subprocess.run(["go", "-C", Path(__file__).parent / "check", "test", "-vet=off", "."], check=True)


def test_answers_and_events_equal_those_of_etcd(tmp_path: Path) -> None:
    with (
        running_etcd(tmp_path, [f"--watch-progress-notify-interval={PROGRESS_INTERVAL}", "--unsafe-no-fsync"]) as etcd,
        running_etcd_cluster(tmp_path, flags=["--etcd-progress-interval", PROGRESS_INTERVAL, *STEADY]) as cluster,
    ):
        # Most of the history then lies in segments.
        cluster.ask("config", "set", "split_size", "1MiB")
        command = [str(installed("bin/etcd-check")), "differential", f"-operations={OPERATIONS}", f"-seed={SEED}"]
        command += [f"-reference={etcd.addresses[0]}", f"-subject={','.join(cluster.etcd().addresses)}"]
        command += ["-value-bytes=2048"]
        # Each step of the program has a deadline of its own.
        subprocess.run(command, check=True)
        cluster.verify_replicas()
