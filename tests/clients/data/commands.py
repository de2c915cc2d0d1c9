"""Runs `cribwork` with input and output, as a shell does."""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.process import environment
from harness.wait import PATIENCE


def output_of(*command: str, stdin: bytes = b"", zone: str = "UTC") -> bytes:
    """Run another program, which must succeed."""
    env = {**os.environ, "TZ": zone, "LC_ALL": "C"}
    return subprocess.run(command, input=stdin, env=env, capture_output=True, timeout=PATIENCE, check=True).stdout


@dataclass(frozen=True)
class Cli:
    endpoints: str
    zone: str = "UTC"

    def command(self, *words: str | Path) -> list[str]:
        return [os.environ["CRIBWORK"], f"--endpoints={self.endpoints}", f"--timeout={PATIENCE:.0f}s", *map(str, words)]

    def run(self, *words: str | Path, stdin: bytes = b"", status: int = 0) -> subprocess.CompletedProcess[bytes]:
        env = {**environment(), "TZ": self.zone}
        command = self.command(*words)
        result = subprocess.run(command, input=stdin, env=env, capture_output=True, timeout=PATIENCE, check=False)
        assert result.returncode == status, (words, result.stderr)
        return result

    def __call__(self, *words: str | Path, stdin: bytes = b"") -> bytes:
        return self.run(*words, stdin=stdin).stdout

    def stderr(self, status: int, *words: str | Path, stdin: bytes = b"") -> str:
        return self.run(*words, stdin=stdin, status=status).stderr.decode()

    def json(self, *words: str | Path) -> Any:
        return json.loads(self("--output=json", *words))

    def fill(self, api: str, pairs: dict[bytes, bytes]) -> None:
        rows = [{"key_hex": key.hex(), "value_hex": value.hex()} for key, value in pairs.items()]
        self(api, "import", stdin=json.dumps(rows).encode())

    def pairs(self, api: str) -> dict[bytes, bytes]:
        return {bytes.fromhex(row["key_hex"]): bytes.fromhex(row["value_hex"]) for row in self.json(api, "scan")}
