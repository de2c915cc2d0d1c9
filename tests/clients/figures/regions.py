"""Nine nodes in three regions. The region with the leaders is lost under the bank workload, and returns."""

import os
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from figures.distance import Relays
from figures.report import Outcome, figure, say
from harness.cluster import Cluster, started
from harness.ports import free_address
from harness.process import Process
from harness.wait import wait_for
from network import loads

REGIONS = ("eu", "us", "ap")
ROUND_TRIPS_MS = {("eu", "us"): 60, ("ap", "us"): 100, ("ap", "eu"): 150}
# The region and the zone of each store.
PLACES = dict(enumerate(((region, zone) for region in REGIONS for zone in "abc"), 1))
LOST = [store for store, (region, _) in PLACES.items() if region == "eu"]
BANK_SECONDS = 40


class World(Cluster):
    """Nodes that are reached only through relays."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, stores=list(PLACES))
        self.fronts = {store: free_address() for store in PLACES}
        self.endpoints = ",".join(self.fronts.values())
        # The region of each client, by process id.
        self.clients: dict[int, str] = {}
        relays = Relays()
        for store, (region, _) in PLACES.items():
            relays.add(self.fronts[store], self.addresses[store], partial(self._round_trips_to, region))

    def _round_trips_to(self, target: str) -> dict[int, int]:
        regions = {node.pid: PLACES[store][0] for store, node in self.nodes.copy().items()} | self.clients
        return {pid: ROUND_TRIPS_MS.get((min(it, target), max(it, target)), 0) for pid, it in regions.items()}

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--advertise", self.fronts[store], "--zone", "/".join(PLACES[store]), *flags])

    def seconds_until_met(self) -> float:
        began = time.monotonic()
        wait_for("the rule to be met", lambda: self.ask("rule", "list")[0]["met"], interval=0.5)
        return round(time.monotonic() - began, 1)

    def latencies(self, region: str) -> dict[str, float]:
        """Return the medians of a client in `region`, and the share of its stale reads that cannot have left it."""
        near = ",".join(front for store, front in self.fronts.items() if PLACES[store][0] == region)
        program = Path(os.environ["CRIBWORK"]).with_name("latency")
        times = defaultdict(list)
        with Process([program, near, f"{region}/a"], self.directory / "latency.log") as client:
            self.clients[client.pid] = region
            for kind, ms in map(str.split, client.finish().splitlines()):
                times[kind].append(float(ms))
        found = {f"{kind}_ms": round(statistics.median(values), 1) for kind, values in times.items()}
        found["local"] = round(statistics.mean(ms < min(ROUND_TRIPS_MS.values()) for ms in times["stale_read"]), 4)
        say(f"{region}: {found}")
        return found


@figure("nothing lost; leaders return; over 95 % of stale reads stay in their region", "regions")
def measure(directory: Path) -> Outcome:
    world = World(directory)
    with started(world, ranges=2):
        world.ask("rule", "set", "default", "--voters", "eu:2,us:2,ap:1", "--leaders", "eu,us")
        say(f"the rule is met after {world.seconds_until_met()} s")
        before = {region: world.latencies(region) for region in REGIONS}
        with loads.workload(world, "bank", BANK_SECONDS, "--workers=4", "--ranges=3") as load:
            world.clients[load.pid] = "us"
            loads.wait_for_second(load, 10)
            for store in LOST:
                world.stop(store)
            bank = loads.report(load)
        without = {region: world.latencies(region) for region in REGIONS[1:]}
        leaders = {it["leader_store"] for it in world.ask("ranges")} | {world.placement_leader()}
        interim = sorted({PLACES[store][0] for store in leaders})
        for store in LOST:
            world.start(store)
        returned = world.seconds_until_met()
        world.verify_replicas()
    local = min(it["local"] for it in [*before.values(), *without.values()])
    measured = {"bank": bank, "interim_leaders": interim, "leaders_returned_s": returned, "local": local}
    return bank["ok"] and interim == ["us"] and local > 0.95, {**measured, "all": before, "without_eu": without}
