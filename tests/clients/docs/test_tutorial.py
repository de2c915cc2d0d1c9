"""docs/tutorial.md: its files are those of examples/ledger, and its commands print what it shows."""

import os
import re
import subprocess
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.markdown import REPOSITORY
from harness.ports import free_address
from harness.shell import Shell
from harness.wait import wait_for

PAGE = (REPOSITORY / "docs/tutorial.md").read_text()
EXAMPLE = REPOSITORY / "examples/ledger"
BLOCKS: list[tuple[str, str]] = re.findall(r"^```(\w+)\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
SOURCES: dict[str, str] = dict(re.findall(r"^`src/(\S+)`:\n\n```rust\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE))
(MANIFEST,) = (text for language, text in BLOCKS if language == "toml")


def build_outside(project: Path) -> Path:
    """Build the page's files as its reader does, with the client of the checkout's last commit."""
    (project / "src").mkdir(parents=True)
    (project / "Cargo.toml").write_text(MANIFEST.replace("file:///path/to/cribwork", REPOSITORY.as_uri()))
    for name, text in SOURCES.items():
        (project / "src" / name).write_text(text)
    target = Path(os.environ["CLIENTS_CACHE"], "tutorial")
    subprocess.run(["cargo", "build", "--target-dir", target], cwd=project, check=True)
    return target / "debug/ledger"


class TutorialShell(Shell):
    """Replaces the page's ports by free ones."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, {"CRIBWORK_ETCD_LISTEN": "127.0.0.1:0"})
        self._addresses: dict[str, str] = defaultdict(free_address)

    def run(self, commands: str) -> tuple[int, str]:
        commands = re.sub(r"127\.0\.0\.1:\d{4,}", lambda match: self._addresses[match[0]], commands)
        return super().run(f"{{ {commands}\n}} 2>>stderr.log")

    def expect(self, command: str, output: str) -> None:
        if command.startswith("api GET"):
            # The service may be starting, or its consumer may be behind.
            wait_for(f"`{command}` to print {output}", lambda: self.run(command) == (0, output))
        else:
            assert self.run(command) == (0, output), command


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[TutorialShell]:
    binary = Path(os.environ["CRIBWORK"])
    # The workspace's test build has the example.
    ledger = binary.with_name("ledger")
    if os.environ.get("NIGHTLY") or not ledger.exists():
        ledger = build_outside(tmp_path / "project")
    (tmp_path / "ledger").symlink_to(ledger)
    with TutorialShell(tmp_path) as started:
        yield started


def test_the_page_has_the_examples_code() -> None:
    assert {path.name: path.read_text() for path in (EXAMPLE / "src").iterdir()} == SOURCES
    manifest = tomllib.loads((EXAMPLE / "Cargo.toml").read_text())
    assert tomllib.loads(MANIFEST)["dependencies"].keys() == manifest["dependencies"].keys()


def test_the_commands_print_what_the_page_shows(shell: TutorialShell) -> None:
    for language, text in BLOCKS:
        if language == "bash":
            status, output = shell.run(text)
            assert status == 0, text + output
        elif language == "console":
            for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                shell.expect(*step.split("\n", 1))
    assert shell.run('echo "$leader"')[1].strip() in {"1", "2", "3"}, "no node was killed"
