"""Three etcd members under `etcd-load`, `etcd-bank`, go-ycsb or clientv3."""

import http.client
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from compare import api, programs, ycsb
from compare.cases import API, NOTIFY, YCSB, Case
from compare.relay import delayed
from compare.sample import Load, from_report, milliseconds, report_of, with_cpu
from harness.ports import free_address
from harness.process import Process
from harness.wait import PATIENCE, wait_for

MEMBERS = 3


class Members:
    """Both lists of addresses have those for clients first, then those for peers."""

    def __init__(self, binary: str, directory: Path, listening: Sequence[str], advertised: Sequence[str]) -> None:
        self._binary, self._directory = binary, directory
        self._listening, self._advertised = listening, advertised
        self.running: dict[int, Process] = {}

    def start(self, index: int) -> None:
        cluster = ",".join(f"n{at}=http://{peer}" for at, peer in enumerate(self._advertised[MEMBERS:]))
        command = [self._binary, "--name", f"n{index}", "--data-dir", str(self._directory / f"n{index}")]
        command += ["--listen-client-urls", f"http://{self._listening[index]}"]
        command += ["--advertise-client-urls", f"http://{self._advertised[index]}"]
        command += ["--listen-peer-urls", f"http://{self._listening[MEMBERS + index]}"]
        command += ["--initial-advertise-peer-urls", f"http://{self._advertised[MEMBERS + index]}"]
        command += ["--initial-cluster", cluster]
        self.running[index] = Process(command, self._directory / f"etcd{index}.log")

    def stop(self, index: int) -> None:
        self.running[index].stop(signal.SIGKILL)

    def wait_until_healthy(self) -> None:
        wait_for(
            "etcd to be healthy", lambda: all(map(_is_healthy, self.running.values(), self._listening, strict=False))
        )

    def client_addresses(self) -> Sequence[str]:
        return self._advertised[:MEMBERS]

    def pids(self) -> list[int]:
        return [member.pid for member in self.running.values()]

    def revive(self, index: int) -> None:
        self.stop(index)
        self.start(index)
        self.wait_until_healthy()


@contextmanager
def start(binary: str, case: Case, directory: Path) -> Iterator[Load]:
    listening = [free_address() for _ in range(2 * MEMBERS)]
    with ExitStack() as stack:
        members = Members(binary, directory, listening, stack.enter_context(delayed(listening, case.rtt, directory)))
        for index in range(MEMBERS):
            members.start(index)
            stack.callback(members.stop, index)
        members.wait_until_healthy()
        if case.work in API:
            yield api.load(members, case)
        elif case.work == NOTIFY:
            yield api.notifications(members, case)
        else:
            yield with_cpu(members.pids(), _load(case, ",".join(members.client_addresses())))
        for member in members.running.values():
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
    command += ["--accounts", case.accounts] if case.work == "transfer" else ["--keys", case.keys]
    if case.work == "get":
        # Like `cribwork workload kv`, gets find their keys.
        report_of([*command, "--fill", "--duration", "0s"])
        command += ["--read-percent", 100]
    return lambda seconds: from_report(report_of([*command, "--duration", milliseconds(seconds)]))
