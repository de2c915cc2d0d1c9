"""Patroni with PostgreSQL on loopback. PostgreSQL refuses to run as root, so root runs both as `nobody`."""

import http.client
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from harness.etcd import Endpoints
from harness.ports import HOST, free_address, is_listening
from harness.process import Process, installed, run
from harness.wait import PATIENCE, wait_for

SCOPE = "test"
# The lowest time to live that Patroni accepts. It must be at least loop_wait + 2 * retry_timeout.
TTL = 20
TIMING = {"ttl": TTL, "loop_wait": 2, "retry_timeout": 9}


def postgres_programs() -> Path:
    if named := os.environ.get("PG_BIN"):
        return Path(named)
    return max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent


def unprivileged(*command: str | Path) -> list[str | Path]:
    drop = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.geteuid() == 0 else []
    return [*drop, *command]


class Member:
    """One Patroni and its PostgreSQL server. `home` holds the programs and the data, and `logs` the output."""

    def __init__(self, name: str, home: Path, logs: Path, etcd: Endpoints) -> None:
        self.name = name
        self._home, self._logs, self._data = home, logs, home / name
        self._api, self._postgres = free_address(), free_address()
        self._environment = {"PYTHONPATH": str(home / "packages"), "HOME": str(home)}
        self._process: Process | None = None
        self._config = home / f"{name}.yml"
        self._config.write_text(json.dumps(self._settings(etcd)))

    def _settings(self, etcd: Endpoints) -> dict[str, object]:
        tls = {option: str(path) for option, path in etcd.tls_files().items()}
        return {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": {"hosts": list(etcd.addresses), "protocol": "https" if tls else "http", **tls},
            "restapi": {"listen": self._api, "connect_address": self._api},
            "bootstrap": {"dcs": {**TIMING, "postgresql": {"use_pg_rewind": True}}, "initdb": ["data-checksums"]},
            "postgresql": {
                "listen": self._postgres,
                "connect_address": self._postgres,
                "data_dir": str(self._data),
                "bin_dir": str(postgres_programs()),
                "pgpass": str(self._home / f"{self.name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": [f"host {database} all {HOST}/32 trust" for database in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            },
            # By default, Patroni arms the machine's watchdog if it can.
            "watchdog": {"mode": "off"},
        }

    def _program(self, name: str, *arguments: str | Path) -> list[str | Path]:
        return unprivileged("env", "-C", self._home, "/usr/bin/python3", f"packages/bin/{name}", *arguments)

    def start(self) -> None:
        command = self._program("patroni", self._config)
        self._process = Process(command, self._logs / f"{self.name}.log", self._environment)

    def kill(self) -> None:
        """End Patroni without letting it give up the leader key, and then PostgreSQL."""
        if self._process:
            self._process.stop(signal.SIGKILL)
            self._process = None
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int((self._data / "postmaster.pid").read_text().split()[0]), signal.SIGQUIT)
            wait_for("PostgreSQL to stop", lambda: not is_listening(self._postgres))

    def patronictl(self, *arguments: str) -> str:
        command = self._program("patronictl", "--config-file", self._config, *arguments)
        return run(command, self._logs / "patronictl.log", self._environment)

    def has_role(self, role: str) -> bool:
        """Ask the health check that a load balancer uses: `primary` or `replica`."""
        assert self._process
        self._process.check_running()
        with closing(http.client.HTTPConnection(self._api, timeout=PATIENCE)) as connection:
            try:
                connection.request("GET", f"/{role}")
                return connection.getresponse().status == 200
            except OSError:
                return False

    def listed(self) -> dict[str, Any]:
        """Return the rows of `patronictl list`, by member."""
        return {row["Member"]: row for row in json.loads(self.patronictl("list", "--format=json").splitlines()[-1])}

    def sql(self, statement: str) -> list[str]:
        command = [str(postgres_programs() / "psql"), "--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]
        command += [f"--command={statement}", f"postgresql://postgres@{self._postgres}/postgres"]
        return subprocess.check_output(command, text=True, timeout=PATIENCE).split()


@contextmanager
def patroni_members(logs: Path, etcd: Endpoints) -> Iterator[tuple[Member, Member]]:
    """Prepare two members, in a directory that their user can reach. Kill them at the end."""
    with tempfile.TemporaryDirectory(prefix="patroni-") as directory, ExitStack() as cleanup:
        home = Path(directory)
        shutil.copytree(installed("patroni"), home / "packages")
        if etcd.certs:
            etcd = Endpoints(etcd.addresses, shutil.copytree(etcd.certs, home / "certs"), etcd.user)
        members = Member("one", home, logs, etcd), Member("two", home, logs, etcd)
        if os.geteuid() == 0:
            for path in (home, *home.rglob("*")):
                shutil.chown(path, "nobody")
        for member in members:
            cleanup.callback(member.kill)
        yield members
