"""A real node for a program's tests. `cribwork.pytest_plugin` has fixtures that use it."""

import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from .errors import Error

__all__ = ["Node"]

_START_SECONDS = 60.0
_POLL_SECONDS = 0.01
_LOG_LINES_SHOWN = 10
_READY = re.compile(r"ready: .*--endpoints (127\.0\.0\.1:\d+)\D")
_ANY_PORT = "127.0.0.1:0"


class Node:
    """A cluster of one node, on free ports of loopback and with a temporary directory. A `with` block closes it."""

    endpoint: str
    """The HOST:PORT to give to a client."""

    def __init__(self, binary: str | os.PathLike[str] | None = None, flags: Sequence[str] = ()) -> None:
        """The constructor starts the node, and waits until it is ready.

        - `binary` is the program `cribwork`. By default the variable `CRIBWORK` has its path, or else it is on the
          `PATH`.
        - `flags` are further flags for `cribwork dev`.
        """
        name = os.fspath(binary or os.environ.get("CRIBWORK") or "cribwork")
        if not (program := shutil.which(name)):
            raise Error(f"there is no program {name!r}", hint="put cribwork on the PATH, or its path in CRIBWORK")
        # The user's own settings must not configure this node.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CRIBWORK_")}
        environment["CRIBWORK_WORKERS"] = "3"
        with ExitStack() as cleanup:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="cribwork-")))
            self._log = directory / "node.log"
            command = [program, "dev", "--data-dir", str(directory / "data"), *flags]
            command += ["--listen", _ANY_PORT, "--http", _ANY_PORT, "--etcd-listen", _ANY_PORT]
            with self._log.open("wb") as log:
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)
            self.endpoint = self._wait_until_ready(process)
            self._cleanup = cleanup.pop_all()

    def log(self) -> str:
        """Return what the node has logged."""
        return self._log.read_text(errors="replace")

    def close(self) -> None:
        """Kill the node, and delete its data."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait_until_ready(self, process: subprocess.Popen[bytes]) -> str:
        end = time.monotonic() + _START_SECONDS
        while not (ready := _READY.search(self.log())):
            if process.poll() is not None or time.monotonic() > end:
                tail = "\n".join(self.log().splitlines()[-_LOG_LINES_SHOWN:])
                raise Error(f"the node has not started. Its log ends:\n{tail}")
            time.sleep(_POLL_SECONDS)
        return ready[1]
