"""A PostgreSQL primary with two standbys, one of which must confirm each commit, under `pg-bank` or pgbench."""

import os
import re
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from compare import programs
from compare.cases import APPEND, BANK, Case
from compare.sample import Load, Sample, from_report, milliseconds, output_of, report_of, with_cpu
from harness.ports import HOST, free_address
from harness.process import Process
from harness.wait import wait_for

STANDBYS = ("s1", "s2")
QUORUM_QUERY = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
NEW_LOG = """
    DROP TABLE IF EXISTS log, counter;
    CREATE TABLE log (number bigint PRIMARY KEY, value text NOT NULL);
    CREATE TABLE counter AS SELECT 0::bigint AS number
"""
# One statement, so the counter's row is locked for no round trip to the client.
APPEND_ROW = """
    WITH next AS (UPDATE counter SET number = number + 1 RETURNING number)
    INSERT INTO log SELECT number, repeat('v', 128) FROM next RETURNING number
"""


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

        pids = [server.pid for server in servers]
        if case.work == APPEND:
            yield with_cpu(pids, lambda seconds: _append(login, directory, case, seconds))
        else:
            yield with_cpu(pids, lambda seconds: from_report(report_of(load(seconds))))
        for server in servers:
            server.check_running()


def _append(login: Sequence[str], directory: Path, case: Case, seconds: float) -> Sample:
    """Number the rows of a new table from a counter row, and check that they have no gap."""
    output_of(_command("psql", *login, "-c", NEW_LOG))
    (script := directory / "append.sql").write_text(APPEND_ROW)
    script.chmod(0o644)
    flags = ["--no-vacuum", "--protocol", "prepared", "--client", case.workers, "--time", max(1, round(seconds))]
    output = output_of(_command("pgbench", *login, *flags, "--file", script, "postgres"))
    rows, last = map(
        int, output_of(_command("psql", *login, "-Atc", "SELECT count(*), max(number) FROM log")).split("|")
    )
    if rows != last:
        raise RuntimeError(f"PostgreSQL's {rows} rows end at the number {last}")
    return Sample(rows, float(re.findall(r"^tps = ([\d.]+)", output, re.MULTILINE)[0]))
