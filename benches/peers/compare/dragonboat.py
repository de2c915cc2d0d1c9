"""Dragonboat with one group for each range. Its idle groups send heartbeats, so it runs only during its own runs."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from compare import programs
from compare.cases import Case
from compare.sample import Load, Sample, from_report, milliseconds, report_of
from harness.ports import free_address


@contextmanager
def start(case: Case, directory: Path) -> Iterator[Load]:
    def load(seconds: float) -> Sample:
        with tempfile.TemporaryDirectory(dir=directory) as home:
            command: list[object] = [programs.go("dragonboat"), "-data-dir", home, "-groups", case.ranges]
            command += ["-addresses", ",".join(free_address() for _ in range(3)), "-keys", case.keys]
            report = report_of([*command, "-workers", case.workers, "-duration", milliseconds(seconds)])
        return replace(from_report(report), cpu_s=report["cpu_s"])

    yield load
