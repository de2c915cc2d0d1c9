"""`cribwork debug bundle`."""

import base64
import json
import re
import tarfile
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import STORES, Cluster, CommandFailed
from harness.wait import wait_for
from tls.secure import DENIED, SecureCluster

# Each fits in the first group of a key's encoding, and explanations show four bytes of a bound.
BOUND, BINARY, KEY, VALUE = b"QZXJWK", b'"\xf1\xf2\xf3\n\xf4', b"JQXZKW", b"WXQJZK"


class Bundle:
    def __init__(self, cluster: Cluster, path: Path, *flags: str) -> None:
        result = cluster.ask(*flags, "debug", "bundle", str(path))
        assert (result["path"], result["bytes"]) == (str(path), path.stat().st_size)
        assert path.stat().st_mode & 0o777 == 0o600
        with tarfile.open(path, "r:gz") as archive:
            self.files = {
                member.name.removeprefix("cribwork-debug/"): file.read().decode()
                for member in archive
                if (file := archive.extractfile(member))
            }
        assert self.json("manifest.json")["missing"] == result["missing"]
        self.missing = {each["part"] for each in result["missing"]}

    def json(self, name: str) -> Any:
        return json.loads(self.files[name])

    def files_with(self, text: str) -> list[str]:
        return [name for name, content in self.files.items() if text in content]

    def check_no_markers(self) -> None:
        for marker in (BOUND, BINARY, KEY, VALUE):
            escaped = repr(marker[:4])[2:-1].lstrip('"')
            forms = [escaped, escaped.replace("\\", "\\\\"), marker.hex(), marker.hex().upper()]
            forms += [base64.b64encode(marker).decode(), str(list(marker))[1:-1]]
            assert {form: names for form in forms if (names := self.files_with(form))} == {}


def has_placement(cluster: Cluster) -> bool:
    try:
        cluster.ask("status")
    except CommandFailed:
        return False
    return True


def test_a_bundle_hides_keys_with_all_nodes_with_two_and_with_one(cluster: Cluster, tmp_path: Path) -> None:
    cluster.split(*(marker + suffix for marker in (BOUND, BINARY) for suffix in (b"1", b"2", b"3", b"4")))
    for space in ("kv", "txn"):
        cluster.ask(space, "put", KEY.decode(), VALUE.decode())
    ranges = cluster.ask("ranges")
    assert BOUND.hex() in json.dumps(ranges)

    whole = Bundle(cluster, tmp_path / "whole.tar.gz")
    whole.check_no_markers()
    assert whole.missing == set()
    hashed = whole.json("cluster/ranges.json")
    assert [each["id"] for each in hashed] == [each["id"] for each in ranges]
    assert [each["end"] for each in hashed[:-1]] == [each["start"] for each in hashed[1:]]
    assert all(re.fullmatch(r"<[0-9a-f]{16}:\d+>", each["start"]) for each in hashed[1:])
    for store in STORES:
        assert whole.json(f"nodes/{store}/history-hour.json")["store"] == store
        assert cluster.addresses[store] in whole.files[f"nodes/{store}/settings.json"]
        assert "cribwork_" in whole.files[f"nodes/{store}/metrics.txt"]
        assert "running as a member" in whole.files[f"nodes/{store}/log.txt"]

    cluster.stop(3)
    wait_for("the ranges to lack a replica", lambda: cluster.range_of(BOUND + b"5")["state"] != "ok", 0.5)
    degraded = Bundle(cluster, tmp_path / "degraded.tar.gz")
    degraded.check_no_markers()
    assert degraded.missing == {"nodes/3/"}
    problem = cluster.range_of(BOUND + b"5")["id"]
    assert degraded.json(f"cluster/explain/range-{problem}.json")["subject"] == f"range {problem}"
    assert degraded.json(f"nodes/1/raft/range-{problem}.json")["replica"]["range"]["id"] == problem

    cluster.stop(2)
    wait_for("the loss of the quorum", lambda: not has_placement(cluster))
    alone = Bundle(cluster, tmp_path / "alone.tar.gz")
    alone.check_no_markers()
    assert alone.missing == {"cluster/", "nodes/2/", "nodes/3/"}
    assert alone.json("status.json")["verdict"] == "unavailable"
    assert {each["range"]["id"] for each in alone.json("nodes/1/replicas.json")} >= {each["id"] for each in ranges}


def test_a_bundle_follows_the_rights_and_holds_no_private_key(secure: SecureCluster, tmp_path: Path) -> None:
    with pytest.raises(CommandFailed, match=DENIED):
        Bundle(secure, tmp_path / "tenant.tar.gz", "--user", "tenant")
    assert list(tmp_path.iterdir()) == []

    limited = Bundle(secure, tmp_path / "monitor.tar.gz", "--user", "monitor")
    withheld = {f"nodes/{store}/{name}" for store in STORES for name in ("settings.json", "metrics.txt", "log.txt")}
    assert limited.missing == withheld

    whole = Bundle(secure, tmp_path / "root.tar.gz")
    assert withheld <= whole.files.keys()
    assert secure.certs
    for name in ("node.key", "user.root.key"):
        assert whole.files_with((secure.certs / name).read_text().splitlines()[1]) == []


def test_a_bad_path_changes_no_file(plain: Cluster, tmp_path: Path) -> None:
    existing = tmp_path / "existing.tar.gz"
    existing.write_text("keep")
    with pytest.raises(CommandFailed, match="already exists"):
        Bundle(plain, existing)
    with pytest.raises(CommandFailed, match="CW-CLI-SYSTEM"):
        Bundle(plain, tmp_path / "absent" / "bundle.tar.gz")
    assert (list(tmp_path.iterdir()), existing.read_text()) == ([existing], "keep")
