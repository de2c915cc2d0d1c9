"""The result of one run, and how it is taken from a load generator and its servers."""

import json
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from harness.process import environment
from harness.usage import cpu_seconds

# Seconds after which a load generator counts as hung, including its setup.
LOAD_TIMEOUT = 1800
RETRIES = "{:.3f} retries/op"
FROM_RESPONSE = ("from the response: p50 {:.2f} ms", "p99 {:.2f} ms")


@dataclass(frozen=True)
class Sample:
    ops: int
    ops_per_s: float
    errors: int = 0
    p50_ms: float | None = None
    p99_ms: float | None = None
    # CPU time of all server processes.
    cpu_s: float = 0.0
    # Further figures, by a format string that shows one.
    more: dict[str, float] = field(default_factory=dict)
    # Likewise, but the table shows the highest of all runs instead of the median.
    peaks: dict[str, float] = field(default_factory=dict)


# Runs a case's load for about so many seconds.
Load = Callable[[float], Sample]


def milliseconds(seconds: float) -> str:
    """A duration as the load generators take it."""
    return f"{seconds * 1000:.0f}ms"


def output_of(command: Sequence[object]) -> str:
    """Run a load generator to its end, and return its standard output."""
    words = list(map(str, command))
    done = subprocess.run(words, capture_output=True, text=True, env=environment(), timeout=LOAD_TIMEOUT, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(words)} exited with {done.returncode}:\n{done.stderr[-2000:]}")
    return done.stdout


def report_of(command: Sequence[object]) -> Any:
    """Run a load generator whose last line is a report like that of `cribwork workload`."""
    return json.loads(output_of(command).splitlines()[-1])


def from_report(report: Any) -> Sample:
    """Only committed transfers count: a declined one writes nothing."""
    ops = report.get("committed", report["ops"])
    more = {RETRIES: report["conflicts"] / ops} if "conflicts" in report else {}
    errors = report["errors"] + report.get("unknown", 0)
    rate = report["ops_per_s"] * ops / max(report["ops"], 1)
    return Sample(ops, rate, errors, report["p50_ms"], report["p99_ms"], more=more)


def with_cpu(pids: Sequence[int], load: Load) -> Load:
    """Add the CPU time that the servers spend during each run."""

    def measured(seconds: float) -> Sample:
        before = cpu_seconds(pids)
        sample = load(seconds)
        return replace(sample, cpu_s=cpu_seconds(pids) - before)

    return measured


def without_setup_cpu(load: Load) -> Load:
    """Subtract the CPU time of a run that does little but its setup."""

    def measured(seconds: float) -> Sample:
        setup, sample = load(0.01), load(seconds)
        return replace(sample, cpu_s=sample.cpu_s - setup.cpu_s)

    return measured
