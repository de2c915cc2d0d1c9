"""The workloads of both clients, as processes."""

import json
import re
import signal
import sys
from pathlib import Path
from typing import Any

from harness.process import Process, installed
from harness.wait import wait_for

PROGRAMS = {"python": [sys.executable, "-m", "gateway.workload"], "go": [str(installed("bin/gateway-workload"))]}


class Load(Process):
    def __init__(self, language: str, directory: Path, *flags: str, group: int | None = None) -> None:
        super().__init__([*PROGRAMS[language], *flags], directory / f"{language}.log", group=group)

    def operations(self) -> int:
        counts = re.findall(r"^ops (\d+)\n", self.output(), re.MULTILINE)
        return int(counts[-1]) if counts else 0

    def wait_for_operations(self, count: int) -> None:
        def reached() -> bool:
            self.check_running()
            return self.operations() >= count

        wait_for(f"{count} operations of {self.log.stem}", reached)

    def summary(self, status: int = 0) -> Any:
        """End the run, and return its summary."""
        self.send(signal.SIGTERM)
        return json.loads(self.finish(status).splitlines()[-1])
