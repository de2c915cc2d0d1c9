"""Helpers for the programs that build and check packages."""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from harness.process import environment
from harness.wait import PATIENCE

ROOT = Path(__file__).resolve().parents[3]
NIGHTLY = bool(os.environ.get("NIGHTLY"))
nightly = pytest.mark.skipif(not NIGHTLY, reason="needs NIGHTLY=1")

# Runs a program as root: for any other user, in a user namespace.
UNSHARE = ["unshare"] if os.geteuid() == 0 else ["unshare", "--map-root-user"]
ROOT_PATH = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}


def binary() -> str:
    return os.environ["CRIBWORK"]


def output(
    *command: str | Path,
    cwd: Path | None = None,
    env: Mapping[str, str] | None = None,
    stdin: str = "",
    status: int = 0,
    timeout: float = PATIENCE,
) -> str:
    """Check a program's exit status. Return its stdout, or its stderr if it is expected to fail."""
    variables = environment() | dict(env or {})
    result = subprocess.run(
        command, cwd=cwd, env=variables, input=stdin, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert result.returncode == status, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stderr if status else result.stdout


def check_demo(program: Path, directory: Path) -> None:
    """Check that an installed program runs the demo with nothing from the build or its environment."""
    assert "librocksdb" not in output("readelf", "--dynamic", program)
    report = json.loads(output("env", "-i", program, "demo", "--duration=2s", "--output=json", cwd=directory))
    assert report["ok"]
    assert report["committed"] > 0
    assert report["total_observed"] == report["total_expected"]
