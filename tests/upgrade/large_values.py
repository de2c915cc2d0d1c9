"""Values that a node keeps in blob files."""

import json
import random
from typing import Any

from harness.cluster import Cluster
from harness.wait import wait_for

KEYSPACE = "large"
# The shortest value that goes to a blob file. It must not compress.
VALUE = random.Random(0).randbytes(16 << 10)
ROW = {"key": "large", "value_hex": VALUE.hex()}
APIS = ("kv", "txn")


class LargeValues:
    """One raw and one transactional value, in a keyspace of their own."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self._files = cluster, cluster.directory / "node1/db"

    def write(self) -> None:
        """Write both. They reach blob files when the node stops cleanly."""
        self.cluster.ask("keyspace", "create", KEYSPACE)
        wait_for("both column families to use blob files", lambda: self._separating_families() == len(APIS))
        file = self.cluster.directory / "large.json"
        file.write_text(json.dumps([ROW]))
        for api in APIS:
            self.cluster.ask("--keyspace", KEYSPACE, api, "import", file)

    def expected(self) -> dict[str, Any]:
        holding = [file.name for file in self._files.glob("*.blob") if VALUE in file.read_bytes()]
        if len(holding) != len(APIS):
            raise AssertionError(f"the values are not in one blob file each, but in {holding}")
        return {"keyspace": KEYSPACE, "row": ROW}

    def _separating_families(self) -> int:
        newest = max(self._files.glob("OPTIONS-*[0-9]"))
        try:
            return newest.read_text().count("enable_blob_files=true")
        except FileNotFoundError:
            return 0
