"""Three TiKV stores and three members of PD, under the Go load."""

import http.client
import json
import os
import re
import shutil
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from compare import go_load, programs
from compare.cases import CLIENT_GO, GO_FAILOVER, Case
from compare.relay import delayed
from compare.sample import Load, Sample, output_of
from harness.ports import free_address
from harness.process import Process
from harness.wait import PATIENCE, wait_for

NODES = 3
PD_CONFIG = Path(__file__).with_name("pd.toml")
TIKV_CONFIG = Path(__file__).with_name("tikv.toml")
POLL_INTERVAL_S = 0.25


def version() -> str:
    """Both programs print several lines about their build."""
    found = []
    for name in ("tikv-server", "pd-server"):
        release = re.search(r"Release Version:\s*(\S+)", output_of([programs.tikv(name), "--version"]))
        found.append(f"{name} {release[1] if release else 'of an unknown version'}")
    return ", ".join(found)


class Servers:
    """The processes of a cluster. They end with `stack`."""

    def __init__(self, stack: ExitStack, directory: Path, rtt_ms: int) -> None:
        self._stack = stack
        self._directory = directory
        self._clients = [free_address() for _ in range(NODES)]
        self._peers = [free_address() for _ in range(NODES)]
        self._stores = [free_address() for _ in range(NODES)]
        listening = [*self._clients, *self._peers, *self._stores]
        fronts = stack.enter_context(delayed(listening, rtt_ms, directory))
        self._advertised = dict(zip(listening, fronts, strict=True))
        self.endpoints = ",".join(self._advertised[address] for address in self._clients)
        self.running: list[Process] = []

    def start_pd(self, index: int) -> None:
        client = self._clients[index]
        peer = self._peers[index]
        members = ",".join(f"pd{at}=http://{self._advertised[it]}" for at, it in enumerate(self._peers))
        flags = ["--config", str(PD_CONFIG), "--name", f"pd{index}", "--initial-cluster", members]
        flags += ["--client-urls", f"http://{client}", "--advertise-client-urls", f"http://{self._advertised[client]}"]
        flags += ["--peer-urls", f"http://{peer}", "--advertise-peer-urls", f"http://{self._advertised[peer]}"]
        self._start("pd-server", f"pd{index}", flags)

    def start_store(self, index: int) -> None:
        address = self._stores[index]
        flags = ["--config", os.environ.get("TIKV_CONFIG") or str(TIKV_CONFIG), "--pd-endpoints", self.endpoints]
        flags += ["--addr", address, "--advertise-addr", self._advertised[address], "--status-addr", free_address()]
        self._start("tikv-server", f"tikv{index}", flags)

    def _start(self, program: str, name: str, flags: Sequence[str]) -> None:
        command = [programs.tikv(program), "--data-dir", str(self._directory / name), *flags]
        self.running.append(self._stack.enter_context(Process(command, self._directory / f"{name}.log")))

    def check_running(self) -> None:
        for process in self.running:
            process.check_running()

    def is_pd_healthy(self) -> bool:
        members = self._ask("health") or []
        return sum(member["health"] for member in members) == NODES

    def issues_timestamps(self) -> bool:
        self.check_running()
        load = go_load.Servers(self.endpoints, [], self._directory)
        try:
            load.run("timestamps", "-pid", self.running[0].pid, "-duration", "1ms")
        except RuntimeError as error:
            if "PD:" not in str(error):
                raise
            return False
        return True

    def are_replicated(self, ranges_min: int) -> bool:
        """True if PD knows this many ranges, and each has a leader and a current voter on every store."""
        regions = self._regions()
        return len(regions) >= ranges_min and all(map(_is_replicated, regions))

    def spread_leaders(self) -> bool:
        """Return true if the leaders are spread evenly, and otherwise ask PD to move the surplus.

        PD's own scheduler tolerates a difference of several leaders, which is much among 16 ranges.
        """
        regions = self._regions()
        if not regions or not all(map(_is_replicated, regions)):
            return False
        led = Counter({peer["store_id"]: 0 for peer in regions[0]["peers"]})
        led.update(region["leader"]["store_id"] for region in regions)
        is_even = True
        for region in regions:
            source = region["leader"]["store_id"]
            target = min(led, key=led.__getitem__)
            if led[source] > led[target] + 1:
                self._ask("operators", {"name": "transfer-leader", "region_id": region["id"], "to_store_id": target})
                led[source] -= 1
                led[target] += 1
                is_even = False
        return is_even

    def _regions(self) -> list[Any]:
        return (self._ask("regions") or {}).get("regions") or []

    def _ask(self, path: str, body: object = None) -> Any:
        """Call PD's HTTP API. The result is None if PD is not ready or refuses, because all callers poll."""
        self.check_running()
        with closing(http.client.HTTPConnection(self._clients[0], timeout=PATIENCE)) as connection:
            try:
                connection.request("POST" if body else "GET", f"/pd/api/v1/{path}", json.dumps(body) if body else None)
                response = connection.getresponse()
                return json.load(response) if response.status == http.client.OK else None
            except OSError, http.client.HTTPException:
                return None


def _is_replicated(region: Any) -> bool:
    voters = [peer for peer in region.get("peers", []) if peer["role_name"] == "Voter"]
    has_leader = bool(region.get("leader", {}).get("store_id"))
    return has_leader and len(voters) == NODES and not region.get("pending_peers")


@contextmanager
def start(case: Case, directory: Path) -> Iterator[Load]:
    if case.work == GO_FAILOVER:
        yield lambda _: _fail_over(case, directory)
    else:
        with _running(case, directory) as (cluster, servers):
            yield go_load.prepare(servers, case, CLIENT_GO)
            cluster.check_running()


def _fail_over(case: Case, directory: Path) -> Sample:
    """Kill one store of a new cluster."""
    with _running(case, directory) as (cluster, servers):
        sample = go_load.fail_over(servers, case, cluster.running[-1].pid)
    for data in directory.glob("*/"):
        shutil.rmtree(data)
    return sample


@contextmanager
def _running(case: Case, directory: Path) -> Iterator[tuple[Servers, go_load.Servers]]:
    with ExitStack() as stack:
        cluster = Servers(stack, directory, case.rtt)
        for index in range(NODES):
            cluster.start_pd(index)
        wait_for("PD to be healthy", cluster.is_pd_healthy, POLL_INTERVAL_S)
        # A healthy PD may not issue timestamps yet, and a store exits if it gets none.
        wait_for("PD to issue timestamps", cluster.issues_timestamps, POLL_INTERVAL_S)
        for index in range(NODES):
            cluster.start_store(index)
        # TiKV starts with one replica. The ranges that split from three need no snapshots.
        wait_for("TiKV to have three replicas", lambda: cluster.are_replicated(1), POLL_INTERVAL_S)
        servers = go_load.Servers(cluster.endpoints, [process.pid for process in cluster.running], directory)
        servers.run("split", "-keys", case.ranges)
        # One more range holds the keys before the first bound.
        ranges = case.ranges + 1 if case.ranges > 1 else 1
        wait_for("PD to know the new ranges", lambda: cluster.are_replicated(ranges), POLL_INTERVAL_S)
        wait_for("TiKV's leaders to be spread evenly", cluster.spread_leaders, POLL_INTERVAL_S)
        yield cluster, servers
