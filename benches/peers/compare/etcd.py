"""Three etcd members under `etcd-load`, `etcd-bank` or go-ycsb."""

import http.client
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from compare import programs, ycsb
from compare.cases import YCSB, Case
from compare.relay import delayed
from compare.sample import Load, from_report, milliseconds, report_of, with_cpu
from harness.ports import free_address
from harness.process import Process
from harness.wait import PATIENCE, wait_for

MEMBERS = 3


@contextmanager
def start(binary: str, case: Case, directory: Path) -> Iterator[Load]:
    listening = [free_address() for _ in range(2 * MEMBERS)]
    with ExitStack() as stack:
        advertised = stack.enter_context(delayed(listening, case.rtt, directory))
        cluster = ",".join(f"n{index}=http://{peer}" for index, peer in enumerate(advertised[MEMBERS:]))
        members = []
        for index in range(MEMBERS):
            command = [binary, "--name", f"n{index}", "--data-dir", str(directory / f"n{index}")]
            command += ["--listen-client-urls", f"http://{listening[index]}"]
            command += ["--advertise-client-urls", f"http://{advertised[index]}"]
            command += ["--listen-peer-urls", f"http://{listening[MEMBERS + index]}"]
            command += ["--initial-advertise-peer-urls", f"http://{advertised[MEMBERS + index]}"]
            command += ["--initial-cluster", cluster]
            members.append(stack.enter_context(Process(command, directory / f"etcd{index}.log")))
        wait_for("etcd to be healthy", lambda: all(map(_is_healthy, members, listening)))
        yield with_cpu([member.pid for member in members], _load(case, ",".join(advertised[:MEMBERS])))
        for member in members:
            member.check_running()


def _is_healthy(member: Process, address: str) -> bool:
    member.check_running()
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        try:
            connection.request("GET", "/health")
            return connection.getresponse().status == 200
        except OSError:
            return False


def _load(case: Case, endpoints: str) -> Load:
    if case.work in YCSB:
        return ycsb.prepare(case, ["db=etcd", f"etcd.endpoints={endpoints}"])
    command: list[object] = [programs.rust("etcd-bank" if case.work == "transfer" else "etcd-load")]
    command += ["--endpoints", endpoints, "--workers", case.workers]
    if case.work != "transfer":
        command += ["--keys", case.keys]
    if case.work == "get":
        # Like `cribwork workload kv`, gets find their keys.
        report_of([*command, "--fill", "--duration", "0s"])
        command += ["--read-percent", 100]
    return lambda seconds: from_report(report_of([*command, "--duration", milliseconds(seconds)]))
