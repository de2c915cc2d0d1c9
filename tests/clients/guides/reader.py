"""Runs the steps of a guide as its reader would."""

import contextlib
import os
import re

from guides.page import PythonStep, Step
from harness.shell import Shell
from harness.wait import wait_for

# These only report a state that the cluster reaches by itself, so a reader would repeat them too.
REPORT = re.compile(r"cribwork (status|health|nodes|ranges|range \d|node list|events|explain)|(cat|grep|tail|head) ")
SETTLE_SECONDS = 60
# The interpreter is a coprocess of the shell, so it has the reader's network and directory. See interpreter.py.
RUN_BLOCK = """\
[[ -v interpreter_PID ]] || coproc interpreter { exec python -m guides.interpreter 2>python.log; }
echo ../block.py >&"${interpreter[1]}"
read -r block_status <&"${interpreter[0]}" && cat ../block.out && (exit "$block_status")"""


def run(shell: Shell, step: Step) -> tuple[int, str]:
    if not isinstance(step, PythonStep):
        return shell.run(step.command)
    (shell.work.parent / "block.py").write_text(step.command)
    return shell.run(RUN_BLOCK)


def follow(shell: Shell, step: Step) -> bool:
    """Run a step, and return whether it went as the page says."""
    results: list[tuple[int, str]] = []

    def passes() -> bool:
        results.append(run(shell, step))
        return step.accepts(*results[-1])

    record = os.environ.get("TRANSCRIPT")
    with contextlib.suppress(TimeoutError):
        repeat = step.output and REPORT.match(step.command)
        wait_for(step.command, passes, interval=1, timeout=SETTLE_SECONDS / (6 if record else 1) if repeat else 0)
    assert results, f"does not end: {step.command}"
    status, output = results[-1]
    print(f"$ {step.command}\n{output}", end="")
    accepted = step.accepts(status, output)
    if not accepted:
        print(f"^^^ DIFFERS from the page (exit status {status})")
        assert record, f"`{step.command}` exited with {status}, and printed\n{output}\nThe page shows\n{step.output}"
    return accepted
