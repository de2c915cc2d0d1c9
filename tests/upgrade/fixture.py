"""Saves what a release has written, for tests/tests/e2e/released.rs."""

import json
import shutil
from pathlib import Path


def save(source: Path, output: Path, expected: object) -> None:
    """Replace `output` with a copy of `source` in data/, and with expected.json."""
    shutil.rmtree(output, ignore_errors=True)
    # RocksDB's own log names paths of the machine, and no node reads the audit log.
    shutil.copytree(source, output / "data", ignore=shutil.ignore_patterns("LOG*", "LOCK", "audit.log"))
    (output / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    for file in output.rglob("*"):
        if file.is_file() and bytes(source.parent) in file.read_bytes():
            raise AssertionError(f"{file} names the directory that it was written in")
