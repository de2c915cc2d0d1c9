"""Nodes that preload crates/chaos/shim/sick_node.c, which makes some of their system calls hang or kill them."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import Cluster

SOURCE = Path(__file__).parents[3] / "crates/chaos/shim/sick_node.c"
# The library's control bytes.
WELL, DIES_IN_INGESTION = b"-", b"k"
STALLS = {"writes": b"w", "syncs": b"s", "reads": b"r"}


class Sickly(Cluster):
    """Needs a C compiler."""

    def settings(self, store: int) -> dict[str, str]:
        library = self.directory / "sick_node.so"
        if not library.exists():
            subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-O2", "-o", library, SOURCE, "-ldl"], check=True)
        self._control(store).write_bytes(WELL)
        return super().settings(store) | {
            "LD_PRELOAD": str(library),
            "CRIBWORK_CHAOS_SICK": str(self._control(store)),
            "CRIBWORK_CHAOS_DATA": str(self.directory / f"node{store}"),
        }

    @contextmanager
    def sick(self, store: int, fault: bytes) -> Iterator[None]:
        """Give a running node the fault that a control byte selects."""
        maps = Path(f"/proc/{self.nodes[store].pid}/maps").read_text()
        assert self._control(store).name in maps, "the node has not loaded the library"
        # The node has mapped the file, so it must not be truncated.
        with self._control(store).open("r+b") as control:
            os.pwrite(control.fileno(), fault, 0)
            try:
                yield
            finally:
                os.pwrite(control.fileno(), WELL, 0)

    def _control(self, store: int) -> Path:
        return self.directory / f"node{store}.sick"
