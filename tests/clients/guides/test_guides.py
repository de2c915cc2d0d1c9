"""Follows each guide from top to bottom, in an empty directory and a network that has only loopback."""

import contextlib
import os
import re

import pytest

from guides.page import Step, steps
from harness.markdown import REPOSITORY
from harness.process import installed
from harness.shell import Shell
from harness.wait import wait_for

# The suite `docs` follows the tutorial, whose program it must build first.
PAGES = [page for page in sorted(REPOSITORY.glob("docs/*.md")) if page.name != "tutorial.md" and any(steps(page))]
# These only report a state that the cluster reaches by itself, so a reader would repeat them too.
REPORT = re.compile(r"cribwork (status|health|nodes|ranges|range \d|node list|events|explain)|(cat|grep|tail|head) ")
SETTLE_SECONDS = 60
NAMESPACES = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]


def follow(shell, step):
    """Run a step, and return whether it went as the page says."""
    results = []

    def passes():
        results.append(shell.run(step.command))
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


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_guide(page, tmp_path):
    tools = [tmp_path, installed("bin"), installed("prometheus/usr/bin"), os.environ["PATH"]]
    settings = {"HOME": str(tmp_path), "REPO": str(REPOSITORY), "TZ": "UTC", "PATH": ":".join(map(str, tools))}
    with Shell(tmp_path, settings, NAMESPACES) as shell:
        assert shell.run("ip link set lo up") == (0, "")
        assert [step.command for step in steps(page) if not follow(shell, step)] == []


def test_only_numbers_and_marked_omissions_may_differ():
    step = Step("report", "3 nodes, 1.5 MiB\n...\nok  true\n")
    assert step.accepts(0, "3 nodes, 900 KiB\nmore\nok true\n")
    assert not step.accepts(1, "3 nodes, 1.5 MiB\nok true\n")
    assert not step.accepts(0, "3 nodes, 1.5 MiB\nok false\n")
    assert not step.accepts(0, "3 nodes, 1.5 MiB\nok true\nwarning\n")
    assert not Step("report  # exit status 2", "").accepts(0, "")
