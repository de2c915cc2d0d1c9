"""Runs all loads and faults at once, and keeps what the checks need."""

import time
from contextlib import ExitStack
from typing import Any

from backup.site import objects
from gateway.loads import PROGRAMS
from harness.balancer import balanced
from network.links import blocked
from soak.activity import Activity, say
from soak.bulk import Bulk
from soak.cluster import SETTINGS, SoakCluster
from soak.faults import Faults
from soak.followers import Backup, Comparisons, Feed
from soak.jobs import Jobs
from soak.kubernetes import Watcher, Writer
from soak.samples import Samples
from soak.workloads import MODES, Balanced, Bank, RawKeys

SAMPLE_SECONDS = 5
SAMPLES_PER_LINE = 6


class Soak:
    """Sets the users and the loads up. Closing `stack` kills the loads' processes."""

    def __init__(self, cluster: SoakCluster, stack: ExitStack, seconds: int, seed: int) -> None:
        self.cluster = cluster
        self._seconds = seconds
        for name, value in SETTINGS.items():
            cluster.ask("config", "set", name, value)
        self.bulk = Bulk(cluster)
        balancer = stack.enter_context(balanced(cluster))
        stack.enter_context(blocked(cluster.addresses.values()))
        cluster.enrol("kubernetes", [("write", "etcd", b"default/")])
        self._server_stack = stack.enter_context(ExitStack())
        self._server = self._server_stack.enter_context(cluster.kubernetes("--etcd-compaction-interval=2m"))
        self._feed = Feed(cluster, stack)
        self._rounds = [
            *(Bank(mode, cluster, stack, seconds, self._feed) for mode in MODES),
            RawKeys(cluster, stack, seconds),
            *(Balanced(language, cluster, stack, seconds, balancer) for language in PROGRAMS),
        ]
        self.jobs = Jobs(cluster)
        self.backup = Backup(cluster, stack, seconds)
        self.writer = Writer(self._server)
        self._watcher = Watcher(self._server, self.writer)
        self.comparisons = Comparisons(cluster, self.backup, seconds)
        self.faults = Faults(cluster, seed, seconds)
        self._writers: list[Activity] = [*self._rounds, self.bulk, self.jobs, self.writer]
        loads = [*self._writers, self._watcher, self._feed, self.backup]
        self.loads = {load.name: load for load in loads}
        self.samples = Samples(cluster, {"feed": self._feed.process.pid, "backup": self.backup.process.pid}, loads)
        # Kubernetes' objects, and the longest pause of each load, at the end.
        self.objects: list[Any] = []
        self.pauses: dict[str, float] = {}

    def run(self) -> None:
        activities = [*self.loads.values(), self.comparisons, self.faults]
        for activity in activities:
            activity.start()
        try:
            self._observe()
            self._finish()
        finally:
            for activity in activities:
                activity.stopping.set()
            # After an interruption, no node may start once the cluster has been stopped.
            self.faults.finish()

    def _observe(self) -> None:
        begun = time.monotonic()
        for number in range(self._seconds // SAMPLE_SECONDS + 1):
            time.sleep(max(0, begun + number * SAMPLE_SECONDS - time.monotonic()))
            for load in self.loads.values():
                load.note_pause()
            self.samples.take(time.monotonic() - begun)
            if number and number % SAMPLES_PER_LINE == 0:
                self.samples.show()
        self.pauses = {name: load.longest_pause for name, load in self.loads.items()}

    def _finish(self) -> None:
        """End the faults, then the writers, and then their followers."""
        self.comparisons.stopping.set()
        for activity in (self.faults, *self._writers, self._watcher, self._feed):
            activity.finish()
        self.comparisons.finish()
        with self.writer.recording(), self._server_stack:
            self.objects = objects(self._server)
            self.writer.check_objects(self._server)
        self.backup.finish()
        say(f"faults: {dict(self.faults.done)}")
        for load in self._rounds:
            say(f"{load.name}: {dict(load.outcomes)}")
