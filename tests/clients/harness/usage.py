"""What a process has used, from /proc."""

import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from harness.process import environment


def counter(pid: int, file: str, name: str) -> int:
    """Return a field of a file such as `status` or `io`. Sizes in `status` are in KiB."""
    return int(Path(f"/proc/{pid}/{file}").read_text().partition(f"{name}:")[2].split()[0])


def peak_rss_mib(pid: int) -> float:
    return counter(pid, "status", "VmHWM") / 1024


def timed(command: Sequence[str | Path], output: Path) -> dict[str, float]:
    """Run a program with its stdout in `output`, and return its peak RSS and its time. It needs GNU time."""
    usage, begun = output.with_name(f"{output.name}.time"), time.monotonic()
    with output.open("wb") as stdout:
        subprocess.run(
            ["/usr/bin/time", "-o", usage, "-f", "%M", *command], stdout=stdout, env=environment(), check=True
        )
    return {"rss_mib": -(-int(usage.read_text()) // 1024), "seconds": round(time.monotonic() - begun, 2)}


def cpu_seconds(pids: Sequence[int]) -> float:
    """The CPU time of the processes and their children, including children that have exited."""
    while True:
        children = _children(pids)
        try:
            ticks = sum(map(_ticks, [*pids, *children]))
        except FileNotFoundError, ProcessLookupError:
            continue
        # A child that exited meanwhile may have been counted twice.
        if _children(pids) == children:
            return ticks / os.sysconf("SC_CLK_TCK")


def _children(pids: Sequence[int]) -> list[int]:
    return [int(child) for pid in pids for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _ticks(pid: int) -> int:
    # The command name may contain spaces, so fields count from its closing parenthesis.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15]))
