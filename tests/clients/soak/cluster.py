"""Five nodes with little memory, whose histories reach their full size within minutes, and whose disks can stall."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from backup.site import SecureSite
from harness.process import installed
from network.links import Cuttable
from network.loads import command

STORES = (1, 2, 3, 4, 5)
# A restart hides a leak, so this node is never restarted.
STEADY = 5
MEMORY_MIB = int(os.environ.get("SOAK_MEMORY_MIB", "1024"))
SETTINGS = {"gc_life_time": "2m", "auth": "on"}
# The control bytes of crates/chaos/shim/sick_node.c, which each node preloads.
WELL, STALLS = b"-", {"writes": b"w", "syncs": b"s", "reads": b"r"}


class SoakCluster(Cuttable, SecureSite):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, stores=STORES)
        for store in STORES:
            self._control(store).write_bytes(WELL)

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--memory", f"{MEMORY_MIB}MiB", *flags])

    def settings(self, store: int) -> dict[str, str]:
        return super().settings(store) | {
            "LD_PRELOAD": str(installed("bin/sick_node.so")),
            "CRIBWORK_CHAOS_SICK": str(self._control(store)),
            "CRIBWORK_CHAOS_DATA": str(self.directory / f"node{store}"),
        }

    @contextmanager
    def stalled(self, store: int, calls: str) -> Iterator[None]:
        """Block a node's writes, syncs or reads in its data directory."""
        maps = Path(f"/proc/{self.nodes[store].pid}/maps").read_text()
        assert self._control(store).name in maps, "the node has not loaded the library"
        # The node has mapped the file, so it must never be truncated.
        with self._control(store).open("r+b") as control:
            os.pwrite(control.fileno(), STALLS[calls], 0)
            try:
                yield
            finally:
                os.pwrite(control.fileno(), WELL, 0)

    def command(self, user: str, *arguments: str) -> list[str]:
        """Return a user's command, with the default timeouts."""
        return command(self, *self.certs_flags(), f"--user={user}", *arguments)

    def now(self) -> int:
        return int(self.ask("timestamp")["timestamp"])

    def _control(self, store: int) -> Path:
        return self.directory / f"node{store}.sick"
