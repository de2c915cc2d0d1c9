"""Five nodes whose caches and histories reach their full size within minutes."""

from collections.abc import Sequence
from pathlib import Path

from backup.site import SecureSite
from network.links import Cuttable
from network.loads import command

STORES = (1, 2, 3, 4, 5)
# A restart hides a leak, so this node is never restarted.
STEADY = 5
MEMORY = "256MiB"
# A short write-ahead log makes RocksDB flush and compact every column family within minutes, even at a low rate.
CONFIG = 'engine.wal-max = "4MiB"\n'
SETTINGS = {"gc_life_time": "2m", "auth": "on"}


class SoakCluster(Cuttable, SecureSite):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, stores=STORES)
        self._config = directory / "node.toml"
        self._config.write_text(CONFIG)

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--memory", MEMORY, "--config", str(self._config), *flags])

    def command(self, user: str, *arguments: str) -> list[str]:
        """Return a user's command, with the default timeouts."""
        return command(self, *self.certs_flags(), f"--user={user}", *arguments)

    def now(self) -> int:
        return int(self.ask("timestamp")["timestamp"])
