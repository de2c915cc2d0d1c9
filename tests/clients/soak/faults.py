"""A seeded schedule of faults, one at a time."""

import math
import random
import time
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from harness.process import Process
from harness.sick import STALLS
from harness.wait import wait_for
from network.links import bytes_on_slow_link, slow_link
from network.loads import report, restart_as_planned
from soak.activity import Activity, say
from soak.cluster import STEADY, STORES, SoakCluster

KINDS = ("kill", "restart", "slow link", "one-way cut", "two-way cut", "isolation", "stalled disk", "flood")
# The longest faults outlast the pause that a load is allowed, so a load cannot pass by waiting for their end.
FAULT_SECONDS, REST_SECONDS = (5, 45), (5, 20)
# A shorter run shrinks the schedule, so that it still meets each kind.
FULL_SCALE_SECONDS = 900
# A user without a quota sends these writes, to one range.
FLOOD = ["workload", "kv", "--workers=1000", "--value-size=4KiB", "--keys=2000", "--ranges=1", "--key-prefix=flood/"]


class Fault(NamedTuple):
    kind: str
    store: int
    peer: int
    megabits: int
    calls: str
    seconds: float
    rest: float

    def __str__(self) -> str:
        if self.kind == "flood":
            return f"flood for {self.seconds:.0f} s"
        detail = f" at {self.megabits} Mbit/s" if self.kind == "slow link" else ""
        detail += f" to store {self.peer}" if self.kind.endswith("cut") else ""
        detail += f" ({self.calls})" if self.kind == "stalled disk" else ""
        detail += f" for {self.seconds:.0f} s" if self.kind != "restart" else ""
        return f"{self.kind} of store {self.store}{detail}"


def schedule(seed: int, scale: float) -> Iterator[Fault]:
    """Yield all kinds in a random order, again and again."""
    choices = random.Random(seed)
    while True:
        for kind in choices.sample(KINDS, len(KINDS)):
            stores = [store for store in STORES if store != STEADY or kind not in ("kill", "restart")]
            store, peer = choices.sample(stores, 2)
            seconds, rest = (scale * choices.uniform(*bounds) for bounds in (FAULT_SECONDS, REST_SECONDS))
            yield Fault(kind, store, peer, choices.choice((2, 5, 10)), choices.choice(list(STALLS)), seconds, rest)


class Faults(Activity):
    def __init__(self, cluster: SoakCluster, seed: int, seconds: int) -> None:
        super().__init__("faults")
        self.done = Counter[str]()
        self._cluster = cluster
        self._schedule = schedule(seed, min(1, seconds / FULL_SCALE_SECONDS))
        cluster.enrol("flood", [("write", "raw", b"flood/")])

    def run(self) -> None:
        for fault in self._schedule:
            self.stopping.wait(fault.rest)
            self._revive()
            if self.stopping.is_set():
                return
            with self.recording():
                say(f"fault: {fault}")
                begun = time.monotonic()
                self._inject(fault)
                self.done[fault.kind] += 1
                wait_for("all nodes to catch up", lambda: all(map(self._cluster.has_caught_up, STORES)), interval=0.5)
                say(f"all nodes have caught up, {time.monotonic() - begun:.0f} s after the fault began")

    def _revive(self) -> None:
        """Record each node that has exited by itself, and start it, so that the rest of the run is of use."""
        for store, node in list(self._cluster.nodes.items()):
            if not node.is_running():
                with self.recording():
                    node.check_running()
                with self.recording():
                    self._cluster.start(store)

    def _inject(self, fault: Fault) -> None:
        cluster, store = self._cluster, fault.store
        if fault.kind == "kill":
            cluster.stop(store)
            self.stopping.wait(fault.seconds)
            cluster.start(store)
        elif fault.kind == "restart":
            restart_as_planned(cluster, store)
        elif fault.kind == "slow link":
            with slow_link(fault.megabits, cluster.addresses[store]):
                self.stopping.wait(fault.seconds)
                wait_for("traffic on the slow link", bytes_on_slow_link)
        elif fault.kind == "stalled disk":
            with cluster.sick(store, STALLS[fault.calls]):
                self.stopping.wait(fault.seconds)
        elif fault.kind == "flood":
            command = cluster.command("flood", *FLOOD, f"--duration={math.ceil(fault.seconds)}s")
            with Process(command, cluster.directory / "flood.log") as flood:
                say("the flood wrote {ops} values, and had {errors} errors".format(**report(flood)))
        else:
            peers = set(STORES) - {store} if fault.kind == "isolation" else {fault.peer}
            links = [(store, peer) for peer in peers]
            links += [(peer, store) for peer in peers if fault.kind != "one-way cut"]
            with cluster.cut(links):
                self.stopping.wait(fault.seconds)
