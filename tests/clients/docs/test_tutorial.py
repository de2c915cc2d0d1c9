"""docs/tutorial.md: its files are those of examples/ledger, and its commands print what it shows."""

import os
import re
import signal
import subprocess
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.markdown import REPOSITORY
from harness.ports import free_address
from harness.process import environment, tail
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


class Shell:
    """One bash process, in which the page's ports are replaced by free ones."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._addresses: dict[str, str] = defaultdict(free_address)
        settings = {"PATH": f"{directory}:{os.environ['PATH']}", "no_proxy": "*", "CRIBWORK_ETCD_LISTEN": "127.0.0.1:0"}
        self._bash = subprocess.Popen(
            ["bash"], stdin=subprocess.PIPE, bufsize=0, cwd=directory, env=environment() | settings, process_group=0
        )

    def run(self, commands: str) -> tuple[int, str]:
        """Return the exit status of the last command, and the output of all."""
        commands = re.sub(r"127\.0\.0\.1:\d{4,}", lambda match: self._addresses[match[0]], commands)
        status = self._directory / "status"
        status.write_text("")
        assert self._bash.stdin
        self._bash.stdin.write(f"{{ {commands}\n}} </dev/null >output.log; echo $? >status\n".encode())
        wait_for(commands, status.read_text)
        return int(status.read_text()), (self._directory / "output.log").read_text()

    def expect(self, command: str, output: str) -> None:
        if command.startswith("api GET"):
            # The service may be starting, or its consumer may be behind.
            wait_for(f"`{command}` to print {output}", lambda: self.run(command) == (0, output))
        else:
            assert self.run(command) == (0, output), command

    def kill(self) -> None:
        os.killpg(self._bash.pid, signal.SIGKILL)
        self._bash.communicate()


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    binary = Path(os.environ["CRIBWORK"])
    # The workspace's test build has the example.
    ledger = binary.with_name("ledger")
    if os.environ.get("NIGHTLY") or not ledger.exists():
        ledger = build_outside(tmp_path / "project")
    (tmp_path / "cribwork").symlink_to(binary)
    (tmp_path / "ledger").symlink_to(ledger)
    started = Shell(tmp_path)
    yield started
    started.kill()
    for log in sorted(tmp_path.glob("*.log")):
        print(f"== {log.name}\n{tail(log, 8)}")


def test_the_page_has_the_examples_code() -> None:
    assert {path.name: path.read_text() for path in (EXAMPLE / "src").iterdir()} == SOURCES
    manifest = tomllib.loads((EXAMPLE / "Cargo.toml").read_text())
    assert tomllib.loads(MANIFEST)["dependencies"].keys() == manifest["dependencies"].keys()


def test_the_commands_print_what_the_page_shows(shell: Shell) -> None:
    for language, text in BLOCKS:
        if language == "bash":
            status, output = shell.run(text)
            assert status == 0, text + output
        elif language == "console":
            for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                shell.expect(*step.split("\n", 1))
    assert shell.run('echo "$leader"')[1].strip() in {"1", "2", "3"}, "no node was killed"
