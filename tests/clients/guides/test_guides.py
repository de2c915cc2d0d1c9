"""Follows each guide from top to bottom, in an empty directory and a network that has only loopback."""

import os
from pathlib import Path

import pytest

from guides.page import Step, steps
from guides.reader import follow, run
from harness.markdown import REPOSITORY
from harness.process import installed
from harness.shell import Shell

# The suite `docs` follows the tutorial, whose program it must build first. The suite `gateway` runs the other two.
ELSEWHERE = ("tutorial.md", "clients.md", "recipes.md")
PAGES = [page for page in sorted(REPOSITORY.glob("docs/*.md")) if page.name not in ELSEWHERE and any(steps(page))]
NAMESPACES = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_guide(page: Path, tmp_path: Path) -> None:
    tools = [tmp_path, installed("bin"), installed("prometheus/usr/bin"), os.environ["PATH"]]
    settings = {"HOME": str(tmp_path), "REPO": str(REPOSITORY), "TZ": "UTC", "PATH": ":".join(map(str, tools))}
    with Shell(tmp_path, settings, NAMESPACES) as shell:
        assert shell.run("ip link set lo up") == (0, "")
        assert [step.command for step in steps(page) if not follow(shell, step)] == []


def test_only_numbers_and_marked_omissions_may_differ() -> None:
    step = Step("report", "3 nodes, 1.5 MiB\n...\nok  true\n")
    assert step.accepts(0, "3 nodes, 900 KiB\nmore\nok true\n")
    assert not step.accepts(1, "3 nodes, 1.5 MiB\nok true\n")
    assert not step.accepts(0, "3 nodes, 1.5 MiB\nok false\n")
    assert not step.accepts(0, "3 nodes, 1.5 MiB\nok true\nwarning\n")
    assert not Step("report  # exit status 2", "").accepts(0, "")


def test_python_blocks_share_their_variables_and_must_print_what_they_promise(tmp_path: Path) -> None:
    blocks = {
        "import cribwork\nbalance = 70": True,
        "print(balance)  # 70": True,
        "print(balance)  # 30": False,
        "print(balance)": False,
        "print(balance)  # 70\nraise ValueError": False,
    }
    page = tmp_path / "page.md"
    page.write_text("".join(f"```python\n{block}\n```\n" for block in blocks))
    with Shell(tmp_path, {}) as shell:
        assert [step.accepts(*run(shell, step)) for step in steps(page)] == list(blocks.values())
