"""Encrypted backups and the `age` program accept each other's keys and files."""

import base64
import json
import subprocess
from pathlib import Path

import pytest

from harness.cluster import Cluster, CommandFailed, started

KEY, VALUE = "confidential-key", "confidential-value"


def program(*command: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(command, input=stdin, capture_output=True, check=True).stdout


def test_age_reads_a_backup_and_its_keys_restore_one(tmp_path: Path) -> None:
    theirs, ours, wrong = (tmp_path / f"{name}.key" for name in ("theirs", "ours", "wrong"))
    for identity in (theirs, wrong):
        program("age-keygen", "-o", identity)
    recipients, location = tmp_path / "recipients", tmp_path / "backup"
    recipients.write_bytes(b"# A comment\n" + program("age-keygen", "-y", theirs))
    with started(Cluster(tmp_path, stores=[1])) as cluster:
        recipient = cluster.ask("backup", "keygen", str(ours))["recipient"]
        assert program("age-keygen", "-y", ours).decode().strip() == recipient
        # The key is the bound of a range, and so appears in the manifest.
        cluster.split(KEY.encode())
        cluster.ask("txn", "put", KEY, VALUE)
        cluster.ask("backup", "create", str(location), "--recipient", recipient, "--recipients-file", str(recipients))

        for file in filter(Path.is_file, location.rglob("*")):
            assert not any(text.encode() in file.read_bytes() for text in (KEY, KEY.encode().hex(), VALUE)), file
        [data] = location.rglob("*.crib")
        encrypted = base64.b64decode(json.loads((location / "chain/0000000001.json").read_text())["encrypted"])
        for identity in (theirs, ours):
            manifest = program("age", "--decrypt", "--identity", identity, stdin=encrypted).decode()
            assert json.loads(manifest)["number"] == 1
            assert KEY.encode().hex() in manifest
            # The file is compressed, but the first occurrence of a text stays as it is.
            assert KEY.encode() in program("age", "--decrypt", "--identity", identity, data)
        with pytest.raises(subprocess.CalledProcessError):
            program("age", "--decrypt", "--identity", wrong, data)

        cluster.ask("txn", "delete", KEY)
        with pytest.raises(CommandFailed, match="CW-BACKUP-"):
            cluster.ask("restore", str(location), "--identity", str(wrong))
        assert cluster.ask("txn", "scan") == []
        cluster.ask("restore", str(location), "--identity", str(theirs))
        assert cluster.ask("txn", "get", KEY)["value"] == VALUE
