"""The fault buttons of `cribwork demo --stay`, over HTTP."""

import os
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from console.web import Reply, Web, web_of
from harness.cluster import Cluster
from harness.ports import is_listening
from harness.process import Process
from harness.wait import wait_for

STORES = ("1", "2", "3")
TOTAL = 100_000
FAULTS = "/api/v1/demo/faults"
REFUSED = (409, "CW-CLI-DEMO-FAULT")


class Demo:
    """A demo whose timed run has finished."""

    def __init__(self, process: Process) -> None:
        def stays() -> bool:
            process.check_running()
            return "press Ctrl-C" in process.output()

        wait_for("the timed run to finish", stays)
        self.output = process.output()
        (url,) = re.findall(r"console on (\S+)", self.output)
        self.web = Web(url)
        if "token=" in url:
            assert self.web.post(FAULTS, {"action": "heal"}).status == 401
            assert self.web.log_in(url).status == 200
        self.check_bank()
        self.range = self.state()["watch_range"]

    def state(self) -> Any:
        return self.web.json("/api/v1/demo")

    def attempt(self, action: str, store: str | None = None) -> Reply:
        return self.web.post(FAULTS, {"action": action} | ({"store": store} if store else {}))

    def press(self, action: str, store: str | None = None) -> None:
        reply = self.attempt(action, store)
        assert reply.status == 200, reply.body

    def replicas(self) -> dict[str, Any]:
        """Return the responding replicas of the busiest range, by store."""
        reply = self.web.get(f"/api/v1/ranges/{self.range}/log")
        assert reply.status in (200, 503), reply.body
        lanes = reply.json().get("lanes", [])
        return {lane["store"]: lane["replica"] for lane in lanes if lane["replica"] and not lane["missing"]}

    def replica(self, store: str) -> Any:
        found: dict[str, Any] = {}

        def responds() -> bool:
            found.update(self.replicas())
            return store in found

        wait_for(f"the replica on store {store}", responds)
        return found[store]

    def leader(self, other_than: str | None = None) -> tuple[str, Any]:
        found: list[tuple[str, Any]] = []

        def elected() -> bool:
            found.extend(it for it in self.replicas().items() if it[0] != other_than and it[1]["has_lease"])
            return bool(found)

        wait_for("a leader", elected)
        return found[0]

    def check_bank(self) -> None:
        """Wait for a transfer and for an audit that begins after this call, and check the total."""
        before = self.state()["bank"]
        wait_for("a transfer", lambda: self.state()["bank"]["transfers"] > before["transfers"])
        wait_for("an audit", lambda: self.state()["bank"]["audits"] > before["audits"] + 1)
        bank = self.state()["bank"]
        assert (bank["total"], bank["expected_total"], bank["violations"]) == (TOTAL, TOTAL, 0)


@contextmanager
def staying(directory: Path, *flags: str) -> Iterator[Demo]:
    """Run a demo, and check that Ctrl-C ends it cleanly."""
    command = [os.environ["CRIBWORK"], "demo", "--stay", "--duration=1s", "--ranges=2", "--accounts=100", "--workers=2"]
    with Process([*command, *flags], directory / "demo.log", {"TMPDIR": str(directory)}) as process:
        yield Demo(process)
        process.send(signal.SIGINT)
        assert not re.findall(r".*(?:panicked|did not stop in time).*", process.finish())
        assert list(directory.iterdir()) == [process.log]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Demo]:
    with staying(tmp_path_factory.mktemp("demo")) as started:
        yield started


@pytest.fixture
def demo(shared: Demo) -> Iterator[Demo]:
    yield shared
    shared.press("heal")
    shared.check_bank()


def terms(replica: Any) -> dict[int, int]:
    return {entry["index"]: entry["term"] for entry in replica["entries"]}


def diverges_and_is_repaired(demo: Demo) -> bool:
    """Isolate the leader and heal it. Return False if no write reached it before its lease ended."""
    old, _ = demo.leader()
    demo.press("isolate", old)
    _, elected = demo.leader(other_than=old)
    theirs = terms(elected)
    lost = {index: term for index, term in terms(demo.replica(old)).items() if theirs.get(index, term) != term}
    demo.press("heal", old)
    wait_for("the old leader to catch up", lambda: demo.replica(old)["applied_index"] > elected["last_index"])
    assert not lost.items() & terms(demo.replica(old)).items()
    return bool(lost)


def test_an_isolated_leader_diverges_and_is_repaired(demo: Demo) -> None:
    wait_for("a diverged log", lambda: diverges_and_is_repaired(demo))


def test_a_stopped_leader_is_replaced_and_returns_by_snapshot(demo: Demo) -> None:
    old, before = demo.leader()
    ports = [node[port] for node in demo.state()["nodes"] for port in ("address", "http_address")]
    ports += re.findall(r"--endpoints (\S+)", demo.output)[0].replace("http://", "").split(",")
    demo.press("stop", old)
    wait_for("the node's three ports to close", lambda: sum(map(is_listening, ports)) == 6)
    _, elected = demo.leader(other_than=old)
    assert elected["term"] > before["term"]
    demo.check_bank()

    needed = demo.leader(other_than=old)[1]["last_index"]
    others = set(STORES) - {old}
    wait_for("compacted logs", lambda: all(demo.replica(store)["first_index"] > needed + 1 for store in others), 0.5)
    demo.press("restart", old)
    assert all(map(is_listening, ports))
    wait_for("a snapshot", lambda: demo.replica(old)["last_snapshot"])
    assert demo.replica(old)["last_snapshot"]["index"] > needed


def test_a_slow_disk_shows_in_the_sync_time(demo: Demo) -> None:
    def is_slow() -> bool:
        nodes = demo.web.json("/api/v1/nodes")["nodes"]
        return any(node["store"] == "2" and (node["sync_ms"] or 0) >= 200 for node in nodes)

    demo.press("slow", "2")
    wait_for("slow syncs", is_slow, 0.5)


def test_the_console_outlasts_all_nodes(demo: Demo) -> None:
    for store in STORES:
        demo.press("stop", store)
    assert demo.web.get("/ui").status == 200
    assert [(node["state"], node["actions"]) for node in demo.state()["nodes"]] == [("stopped", ["restart"])] * 3
    demo.press("heal")
    for node in demo.state()["nodes"]:
        own = Web(f"http://{node['http_address']}").json("/api/v1/demo")
        assert [each["state"] for each in own["nodes"]] == ["running"] * 3


def test_senseless_and_concurrent_presses_are_refused(demo: Demo) -> None:
    for action, store in [("explode", "1"), ("stop", None), ("stop", "one")]:
        assert demo.attempt(action, store).error == (400, "CW-CONSOLE-INVALID")
    for unknown in ("0", "4"):
        assert demo.attempt("stop", unknown).error == (404, "CW-CONSOLE-NOT-FOUND")
    assert demo.attempt("restart", "1").error == REFUSED
    with ThreadPoolExecutor(4) as threads:
        replies = list(threads.map(demo.attempt, ["stop"] * 4, ["3"] * 4))
    assert sorted(reply.status for reply in replies) == [200, 409, 409, 409]
    refusal = demo.attempt("isolate", "3")
    assert (refusal.error, refusal.json()["message"]) == (REFUSED, "store 3 is stopped")


def test_faults_work_over_tls_and_ctrl_c_ends_them_all(tmp_path: Path) -> None:
    with staying(tmp_path, "--secure") as demo:
        wait_for("a diverged log", lambda: diverges_and_is_repaired(demo))
        demo.press("stop", "1")
        demo.press("restart", "1")
        demo.check_bank()
        for action, store in zip(("stop", "isolate", "slow"), STORES, strict=True):
            demo.press(action, store)


def test_start_has_no_fault_routes(plain: Cluster) -> None:
    web = web_of(plain)
    assert web.get("/api/v1/demo").error == (404, "CW-CONSOLE-NOT-FOUND")
    assert web.post(FAULTS, {"action": "stop", "store": "1"}).error == (404, "CW-CONSOLE-NOT-FOUND")
