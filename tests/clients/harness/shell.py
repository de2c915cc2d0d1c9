"""A shell that runs the commands of a page, one after the other."""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from harness.process import environment, tail
from harness.wait import wait_for


class Shell:
    """One bash process in the empty directory `work`. Leaving its `with` block kills it and its jobs."""

    def __init__(self, directory: Path, settings: Mapping[str, str], launcher: Sequence[str] = ()) -> None:
        self._directory = directory
        self._steps = 0
        self.work = directory / "work"
        self.work.mkdir()
        (directory / "cribwork").symlink_to(os.environ["CRIBWORK"])
        env = environment() | {"PATH": f"{directory}:{os.environ['PATH']}", "no_proxy": "*", **settings}
        self._bash = subprocess.Popen(
            [*launcher, "bash"], stdin=subprocess.PIPE, bufsize=0, cwd=self.work, env=env, process_group=0
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.killpg(self._bash.pid, signal.SIGKILL)
        self._bash.communicate()
        for log in sorted(self.work.glob("*.log")):
            print(f"== {log.name}\n{tail(log, 4)}")

    def run(self, commands: str) -> tuple[int, str]:
        """Return the exit status of the last command, and the output of all."""
        # A job keeps writing to the file of the step that started it.
        self._steps += 1
        status, output = (self._directory / f"{self._steps}.{kind}" for kind in ("status", "output"))
        status.touch()
        assert self._bash.stdin
        self._bash.stdin.write(f"{{ {commands}\n}} </dev/null >'{output}' 2>&1; echo $? >'{status}'\n".encode())
        wait_for(commands, lambda: status.read_text() or self._bash.poll() is not None)
        assert self._bash.poll() is None, f"the shell exited at: {commands}"
        lines = output.read_text(errors="replace").splitlines(keepends=True)
        # Bash reports a killed job during whichever command comes next.
        shown = (line for line in lines if not (line.startswith("bash: line") and " Killed " in line))
        return int(status.read_text()), "".join(shown)
