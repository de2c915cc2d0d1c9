"""Has a released binary write the store that tests/tests/released.rs opens.

Usage: store.py BINARY DIRECTORY
"""

import json
import shutil
import signal
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

from dataset import Dataset
from harness.cluster import Cluster, started

# The test must find the history, the locks and the ranges as they were, however old the store is.
SETTINGS = {"replication_factor": "1", "gc_life_time": "0s", "merge": "off"}


def main(binary: str, output: Path) -> None:
    with tempfile.TemporaryDirectory() as directory, started(Cluster(Path(directory), binary, [1])) as cluster:
        for key, value in SETTINGS.items():
            cluster.ask("config", "set", key, value)
        data = Dataset(cluster)
        # A clean stop puts the first half into table files. A kill leaves the second half in the write-ahead log.
        data.write("1")
        data.leave_locks("1")
        cluster.stop(1, signal.SIGTERM)
        cluster.start(1)
        cluster.wait_until_ready()
        data.write("2")
        data.leave_locks("2")
        data.check_locks()
        expected = asdict(data.expected) | {
            "cluster_id": cluster.ask("status")["cluster_id"],
            "range_starts": [described["start_hex"] for described in cluster.ask("ranges")],
            "settings": SETTINGS,
        }
        cluster.stop(1, signal.SIGKILL)

        shutil.rmtree(output, ignore_errors=True)
        # RocksDB's own log names paths of the machine.
        shutil.copytree(Path(directory) / "node1", output / "data", ignore=shutil.ignore_patterns("LOG*", "LOCK"))
        (output / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        for file in output.rglob("*"):
            if file.is_file() and directory.encode() in file.read_bytes():
                raise AssertionError(f"{file} names the directory that it was written in")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
