"""Child processes whose output goes to a log file."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from harness.ports import is_listening
from harness.wait import PATIENCE, wait_for


def installed(name: str) -> Path:
    """Return the path of a file that install.sh has installed."""
    return Path(os.environ["CLIENTS_CACHE"]) / name


def java(*arguments: str) -> list[str | Path]:
    """Return the command that runs a program of the Java suite."""
    classpath = f"{installed('classes')}:{installed('jars')}/*"
    # The programs are too short to gain from the optimising compiler.
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath, *arguments]


def python_for(package: str) -> str:
    """Return the interpreter that has one of TiKV's Python packages. `tikv_client` needs an older one than ours."""
    return str(installed("venv-tikv-client/bin/python")) if package == "tikv_client" else sys.executable


def environment() -> dict[str, str]:
    """Return this process's environment without the user's own Cribwork settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith("CRIBWORK_")}


def tail(log: Path, lines: int = 20) -> str:
    return "\n".join(line[:400] for line in log.read_text(errors="replace").splitlines()[-lines:])


class Process:
    """A running program. Leaving its `with` block kills it."""

    def __init__(
        self, command: Sequence[str | Path], log: Path, env: Mapping[str, str] | None = None, group: int | None = None
    ) -> None:
        self.log = log
        if group is not None:
            # With `group=`, Python would copy this process, and gRPC's fork handlers would stop its threads.
            command = ["setpriv", f"--regid={group}", "--keep-groups", *command]
        with log.open("ab") as output:
            self._start = output.tell()
            self._child = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=output, env=environment() | dict(env or {})
            )
        self.pid = self._child.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop(signal.SIGKILL)

    def output(self) -> str:
        return self.log.read_bytes()[self._start :].decode(errors="replace")

    def is_running(self) -> bool:
        return self._child.poll() is None

    def check_running(self) -> None:
        if not self.is_running():
            raise RuntimeError(f"{self.log.stem} exited with status {self._child.returncode}:\n{tail(self.log)}")

    def wait_until_listening(self, address: str) -> None:
        def listens() -> bool:
            self.check_running()
            return is_listening(address)

        wait_for(f"{self.log.stem} to listen on {address}", listens)

    def send(self, number: signal.Signals) -> None:
        """Send a signal. After SIGSTOP, wait until the program has stopped, because until then its threads run on."""
        self._child.send_signal(number)
        if number == signal.SIGSTOP:
            flags = os.WSTOPPED | os.WNOWAIT | os.WNOHANG
            wait_for(f"{self.log.stem} to stop", lambda: os.waitid(os.P_PID, self.pid, flags), interval=0.005)

    def stop(self, number: signal.Signals) -> None:
        self.send(number)
        self._wait()

    def finish(self, status: int = 0) -> str:
        """Close the program's input, wait until it exits with `status`, and return its output."""
        try:
            self._wait()
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{self.log.stem} still runs after {PATIENCE:.0f} s:\n{tail(self.log)}") from None
        if self._child.returncode != status:
            raise RuntimeError(f"{self.log.stem} exited with {self._child.returncode}, not {status}:\n{tail(self.log)}")
        return self.output()

    def _wait(self) -> None:
        if self._child.stdin:
            self._child.stdin.close()
        self._child.wait(PATIENCE)


def run(command: Sequence[str | Path], log: Path, env: Mapping[str, str] | None = None, status: int = 0) -> str:
    """Run a program to its end, check its exit status, and return its output."""
    with Process(command, log, env) as process:
        return process.finish(status)
