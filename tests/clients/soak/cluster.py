"""Five encrypted nodes with little memory, whose histories reach their full size in minutes, and whose disks stall."""

import os
from collections.abc import Sequence
from pathlib import Path

from backup.site import SecureSite
from harness.sick import Sickly
from network.links import Cuttable
from network.loads import command

STORES = (1, 2, 3, 4, 5)
# A restart hides a leak, so this node is never restarted.
STEADY = 5
MEMORY_MIB = int(os.environ.get("SOAK_MEMORY_MIB", "1024"))
SETTINGS = {"gc_life_time": "2m", "auth": "on"}


class SoakCluster(Cuttable, Sickly, SecureSite):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, stores=STORES)

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        key = ["--encryption-key-command", f"printf %064d {store}"]
        super().start(store, binary, ["--memory", f"{MEMORY_MIB}MiB", *key, *flags])

    def command(self, user: str, *arguments: str) -> list[str]:
        """Return a user's command, with the default timeouts."""
        return command(self, *self.certs_flags(), f"--user={user}", *arguments)

    def now(self) -> int:
        return int(self.ask("timestamp")["timestamp"])
