"""Follows each guide from top to bottom, in an empty directory and a network that has only loopback."""

import os

import pytest

from guides.page import Step, steps
from guides.reader import follow
from harness.markdown import REPOSITORY
from harness.process import installed
from harness.shell import Shell

# The suite `docs` follows the tutorial, whose program it must build first.
PAGES = [page for page in sorted(REPOSITORY.glob("docs/*.md")) if page.name != "tutorial.md" and any(steps(page))]
NAMESPACES = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]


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
