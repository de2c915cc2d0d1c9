"""The memory of saving and importing a large snapshot. SNAPSHOT_MIB is the size of the keys and values."""

import json
import os
import random
import re
import time
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest

from harness import rpc
from harness.etcd import CURRENT_ETCD, CURRENT_ETCDCTL, SNAPSHOT_TOOLS, EtcdCluster, Etcdctl, running_etcd_cluster
from harness.process import Process, installed
from harness.wait import wait_for

if not os.environ.get("NIGHTLY"):
    pytest.skip("needs NIGHTLY=1", allow_module_level=True)

SIZE = int(os.environ.get("SNAPSHOT_MIB", "2048")) << 20
EXTRA_MIB_MAX = 256
KEY_BYTES = 32
STEP_SECONDS_MAX = 3600
namespaces = grpc.protos("cribwork/namespaces.proto")


def fill(node: EtcdCluster, keys: int, pair_bytes: int) -> None:
    """Load keys whose revisions are in random order, so that both directions have to sort them."""
    with rpc.connect(node.addresses[1]) as channel:

        def step(**fields: object) -> None:
            request = namespaces.ImportRequest(namespace="default", id="fill", **fields)

            def is_accepted() -> bool:
                try:
                    rpc.unary(channel, "/cribwork.namespaces.Namespaces/Import", request, namespaces.Summary)
                except grpc.RpcError as error:
                    if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED):
                        raise
                    return False
                return True

            wait_for("a step of the load", is_accepted)

        step(begin=True)
        page = min(4096, (1 << 20) // pair_bytes)
        for first in range(0, keys, page):
            load = namespaces.Load()
            for number in range(first, min(first + page, keys)):
                key, value = b"%0*d" % (KEY_BYTES, number), random.randbytes(pair_bytes - KEY_BYTES)
                revision = 2 + random.randrange(keys)
                load.pairs.add(key=key, value=value, create_revision=2, mod_revision=revision, version=1)
            step(load=load)
        step(finish=keys + 2)


def peak_mib(pid: int) -> int:
    """Return the peak resident memory of a process; 0 once it has exited."""
    return sum(map(int, re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))) // 1024


def measure(node: EtcdCluster, command: Sequence[str | Path]) -> tuple[dict[str, int], str]:
    """Run a command, and return its figures and its output."""
    pid, own = node.nodes[1].pid, 0
    # Resets the peak to the present size.
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    before, begun = peak_mib(pid), time.monotonic()
    with Process(command, node.directory / "commands.log") as process:
        while process.is_running() and time.monotonic() < begun + STEP_SECONDS_MAX:
            own = max(own, peak_mib(process.pid))
            time.sleep(0.05)
        figures = {"node_before_mib": before, "node_extra_mib": peak_mib(pid) - before, "command_mib": own}
        return figures | {"seconds": round(time.monotonic() - begun)}, process.finish()


@pytest.mark.parametrize("pair_bytes", [16 << 10, 256], ids=["large_values", "small_keys"])
def test_memory_is_bounded(pair_bytes: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    keys, file = SIZE // pair_bytes, tmp_path / "snapshot.db"
    # The node's caches grow with the machine's memory, and any reads and writes fill them.
    with running_etcd_cluster(tmp_path, flags=["--memory=2GiB"], stores=[1]) as node:
        fill(node, keys, pair_bytes)
        etcdctl = Etcdctl(node.etcd(), f"--command-timeout={STEP_SECONDS_MAX}s", binary=CURRENT_ETCDCTL)
        saved, _ = measure(node, etcdctl.command("snapshot", "save", file))
        cribwork = [os.environ["CRIBWORK"], "--endpoints", node.endpoints, "--output=json"]
        imported, report = measure(node, [*cribwork, "etcd", "import", file, "--namespace=copy"])
        _, status = measure(node, [installed(SNAPSHOT_TOOLS[CURRENT_ETCD]), "snapshot", "status", "-wjson", file])
    with capsys.disabled():
        print(json.dumps({"keys": keys, "file_mib": file.stat().st_size >> 20, "save": saved, "import": imported}))
    assert json.loads(status)["totalKey"] == keys
    assert re.search(rf'"keys": ?{keys},.*"compared": ?true', report, re.DOTALL)
    for figures in (saved, imported):
        assert figures["node_extra_mib"] + figures["command_mib"] < EXTRA_MIB_MAX
