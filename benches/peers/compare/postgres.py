"""A PostgreSQL primary with two standbys, one of which must confirm each commit, under `pg-bank`."""

import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from compare import programs
from compare.cases import BANK, Case
from compare.sample import Load, from_report, milliseconds, output_of, report_of, with_cpu
from harness.ports import HOST, free_address
from harness.process import Process
from harness.wait import wait_for

STANDBYS = ("s1", "s2")
QUORUM_QUERY = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"


def _command(program: str, *arguments: object) -> list[str]:
    """PostgreSQL refuses to run as root."""
    user = ["env", "--chdir=/", "setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"]
    return [*(user if os.geteuid() == 0 else []), str(programs.postgres() / program), *map(str, arguments)]


@contextmanager
def _server(home: Path, port: str, *settings: str) -> Iterator[Process]:
    flags = [f"--{setting}" for setting in (f"port={port}", f"listen_addresses={HOST}", *settings)]
    server = Process(_command("postgres", "-D", home, "--unix_socket_directories=", *flags), home.with_suffix(".log"))
    try:
        wait_for("PostgreSQL to start", lambda: _is_ready(server))
        yield server
    finally:
        # SIGKILL would leave its child processes and its shared memory behind.
        server.stop(signal.SIGQUIT)


def _is_ready(server: Process) -> bool:
    server.check_running()
    return "ready to accept" in server.output()


@contextmanager
def start(case: Case, directory: Path) -> Iterator[Load]:
    if os.geteuid() == 0:
        directory.parent.chmod(0o711)
        shutil.chown(directory, "postgres")
    port, *standby_ports = (free_address().partition(":")[2] for _ in range(1 + len(STANDBYS)))
    login = ["-h", HOST, "-p", port, "-U", "postgres"]
    connections = f"max_connections={max(100, case.workers + 20)}"
    output_of(_command("initdb", "-D", directory / "primary", "-U", "postgres", "--auth", "trust", "--lc-messages=C"))
    with ExitStack() as stack:
        quorum = f"synchronous_standby_names=ANY 1 ({','.join(STANDBYS)})"
        servers = [stack.enter_context(_server(directory / "primary", port, connections, quorum))]
        for name, own_port in zip(STANDBYS, standby_ports, strict=True):
            # The slot retains the log that the standby lacks. Its first start syncs all files, so the copy need not.
            copy = ["--checkpoint", "fast", "--no-sync", "--write-recovery-conf", "--create-slot", "--slot", name]
            output_of(_command("pg_basebackup", *login, "-D", directory / name, *copy))
            standby = _server(directory / name, own_port, connections, f"cluster_name={name}")
            servers.append(stack.enter_context(standby))
        query = _command("psql", *login, "-Atc", QUORUM_QUERY)
        wait_for("the standbys to stream", lambda: int(output_of(query)) == len(STANDBYS))

        def load(seconds: float) -> list[object]:
            command: list[object] = [programs.rust("pg-bank"), "--connect", f"host={HOST} port={port} user=postgres"]
            command += ["--mode", BANK[case.work], "--accounts", case.accounts]
            return [*command, "--workers", case.workers, "--duration", milliseconds(seconds)]

        yield with_cpu([server.pid for server in servers], lambda seconds: from_report(report_of(load(seconds))))
        for server in servers:
            server.check_running()
