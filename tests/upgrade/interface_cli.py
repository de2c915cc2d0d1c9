"""The part of a binary's interface that needs no cluster: commands, flags and the keys of the configuration file."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness.process import environment
from harness.wait import PATIENCE

# One flag in the short help, with the lines that continue its description.
FLAG = re.compile(r"^ {2,6}(?:(-\w), )?(--[\w-]+)(\[=<| <)?(.*(?:\n {7,}.*)*)", re.MULTILINE)
SUBCOMMAND = re.compile(r"^ {2,4}([a-z][a-z-]*)(?:  |$)", re.MULTILINE)


def run(binary: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [binary, *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=PATIENCE, check=False)


def command_line(binary: str, *words: str) -> Iterator[str]:
    """Yield a command, its flags and its subcommands, as `-h` shows them."""
    result = run(binary, *words, "-h")
    if result.returncode != 0:
        return
    command = " ".join(("cribwork", *words))
    yield f"command {command}"
    for short, name, value, description in FLAG.findall(result.stdout):
        flag, text = f"flag {command} {name}", " ".join(description.split())
        yield flag
        yield f"{flag}: {'takes a value' if value == ' <' else 'stands alone'}"
        if short:
            yield f"{flag} short {short}"
        yield from (f"{flag} env {variable}" for variable in re.findall(r"\[env: (\w+)=", text))
        for choices in re.findall(r"\[possible values: (.*?)\]", text):
            yield from (f"{flag} choice {choice}" for choice in choices.split(", "))
    if "<COMMAND>" in result.stdout:
        for word in sorted(set(SUBCOMMAND.findall(result.stdout)) - {"help"}):
            yield from command_line(binary, *words, word)


def node_settings(binary: str, directory: Path, *table: str) -> Iterator[str]:
    """Yield the keys of the configuration file. A node lists those of a table when it rejects an unknown one."""
    file = directory / "unknown.toml"
    file.write_text(f"{'.'.join((*table, 'no-such-key'))} = 1\n")
    addresses = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    result = run(binary, "start", "--config", file, "--data-dir", directory / "unused", *addresses)
    for expected in re.findall(r"unknown field `no-such-key`, expected (.*)", result.stderr):
        for key in re.findall(r"`([\w-]+)`", expected):
            yield f"setting node {'.'.join((*table, key))}"
            yield from node_settings(binary, directory, *table, key)
