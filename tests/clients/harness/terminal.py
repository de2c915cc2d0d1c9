"""Runs a command on a pseudo-terminal, as a person does."""

import errno
import os
import pty
import select
import subprocess
from collections.abc import Callable, Sequence

from harness.process import environment
from harness.wait import PATIENCE

QUESTION = b"Continue? [y/N] "


def at_terminal(
    command: Sequence[str], *answers: bytes, piped: str = "", meanwhile: Callable[[], object] = lambda: None
) -> tuple[int, str]:
    """Type one answer after each question, and return the exit status and all that the terminal has shown.

    `piped` is "stdin" or "stderr" to connect that stream elsewhere. `meanwhile` runs before the first answer.
    """
    screen, device = pty.openpty()
    stdin, stderr = (subprocess.DEVNULL if piped == name else device for name in ("stdin", "stderr"))
    shown, asked = b"", 0
    with (
        open(screen, "r+b", 0) as terminal,
        subprocess.Popen(command, stdin=stdin, stdout=device, stderr=stderr, env=environment()) as process,
    ):
        os.close(device)
        try:
            while chunk := read(screen):
                shown += chunk
                if shown.count(QUESTION) > asked:
                    assert asked < len(answers), f"an unexpected question: {shown!r}"
                    if not asked:
                        meanwhile()
                    terminal.write(answers[asked])
                    asked += 1
            status = process.wait(PATIENCE)
        finally:
            process.kill()
    assert asked == len(answers), f"a question is missing: {shown!r}"
    return status, shown.decode().replace("\r\n", "\n")


def read(screen: int) -> bytes:
    """Return the next output, or nothing once the command has closed the terminal."""
    assert select.select([screen], [], [], PATIENCE)[0], "the command hangs"
    try:
        return os.read(screen, 4096)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""
