"""Where the programs of the comparison are. The Go programs are built on first use."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

from harness.process import installed

PEERS = Path(__file__).parent.parent
ROOT = PEERS.parent.parent
RELEASES = ROOT / "tests/upgrade/releases.txt"


class Missing(RuntimeError):
    """A program is not installed. The message says how to get it."""


def _require(path: str | Path, hint: str) -> str:
    if not (found := shutil.which(path)):
        raise Missing(f"{path} is missing: {hint}")
    return found


def rust(name: str) -> str:
    """A release binary of this repository. A variable such as PG_BANK for `pg-bank` names another one."""
    built = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release" / name
    return _require(os.environ.get(name.upper().replace("-", "_"), built), "`make peers` builds it")


def _is_prebuilt(binary: Path) -> bool:
    """With PREBUILT=1, a Go program from an earlier run is used even if its source has changed."""
    return bool(os.environ.get("PREBUILT")) and binary.exists()


@cache
def go(name: str, package: str = ".", output: str | None = None) -> str:
    """Build a package in the directory `name`."""
    binary = installed(f"bin/{output or f'peers-{name}'}")
    if _is_prebuilt(binary):
        return str(binary)
    if subprocess.run(["go", "-C", PEERS / name, "build", "-o", binary, package], check=False).returncode != 0:
        raise Missing(f"{name} could not be built; its go.mod names the Go version that it needs")
    return str(binary)


def current_etcd() -> str:
    """The same binary as that of the client tests."""
    return go("etcd", "go.etcd.io/etcd/server/v3", "etcd")


def etcd_client() -> str:
    return go("etcd", "./client", "peers-etcd-client")


def go_load() -> str:
    """The load through the unmodified client-go, or through Cribwork's Go client."""
    return go("../../tests/clients/go", "./load", "peers-go-load")


@cache
def ycsb() -> Path:
    if not _is_prebuilt(binary := installed("bin/ycsb")):
        subprocess.run([ROOT / "tests/clients/install.sh", "ycsb"], check=True)
    return binary


def debian_etcd() -> str:
    """ETCD, or else the installed package, or else the one that the client tests have unpacked."""
    default = shutil.which("etcd") or installed("debian/usr/bin/etcd")
    return _require(os.environ.get("ETCD", default), "run `apt-get install etcd-server`, or set ETCD")


def postgres() -> Path:
    """The directory of PostgreSQL's programs."""
    newest = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda it: float(it.parent.name), default=Path())
    server = Path(os.environ.get("PG_BIN", newest)) / "postgres"
    return Path(_require(server, "run `apt-get install postgresql`, or set PG_BIN")).parent


def tikv(name: str) -> str:
    """`tikv-server` or `pd-server`, from the directory TIKV_BIN."""
    hint = "set TIKV_BIN to a directory that holds tikv-server and pd-server"
    if not (directory := os.environ.get("TIKV_BIN")):
        raise Missing(f"TiKV is missing: {hint}")
    return _require(Path(directory).resolve() / name, hint)


@cache
def baseline() -> str:
    """The Cribwork binary to compare with: BASELINE, or else the last release."""
    if named := os.environ.get("BASELINE"):
        return _require(named, "BASELINE must name a cribwork binary")
    command = [str(ROOT / "tests/upgrade/run.sh"), "binary", RELEASES.read_text().split()[-1]]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()[-1]
