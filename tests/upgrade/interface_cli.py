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
ALIAS = re.compile(r"^ +(cribwork [a-z -]*[a-z]) += (cribwork [a-z -]+)$", re.MULTILINE)
# Tables of the configuration file that a node accepts, but does not name when it rejects an unknown key.
UNLISTED_TABLES = ("console", "etcd", "etcd.port.default", "security", "trace")


def run(binary: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [binary, *arguments]
    # The empty input is no terminal, so no command asks a question.
    return subprocess.run(
        command, input="", capture_output=True, text=True, env=environment(), timeout=PATIENCE, check=False
    )


def has_command(binary: str, word: str) -> bool:
    return run(binary, word, "-h").returncode == 0


def command_line(binary: str, *words: str) -> Iterator[str]:
    """Yield a command, its flags and its subcommands, as the help shows them."""
    # Only the long help of the program lists everything. That of a command has a layout of several lines per flag.
    result = run(binary, *words, "-h" if words else "--help")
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
    yield from (f"alias {alias} = {target}" for alias, target in ALIAS.findall(result.stdout))
    if "<COMMAND>" in result.stdout:
        for word in sorted(set(SUBCOMMAND.findall(result.stdout)) - {"help"}):
            yield from command_line(binary, *words, word)


def accepts_choice(binary: str, item: str) -> bool:
    """Whether `item` is a choice that the flag accepts. The help lists no choices for a flag with its own parser."""
    match = re.fullmatch(r"flag cribwork (.*?)(--\S+) choice (\S+)", item)
    if not match:
        return False
    command, flag, choice = match.groups()

    def error(value: str, dry_run: str) -> str:
        return run(binary, *command.split(), f"{flag}={value}", dry_run).stderr.partition("\n")[0]

    # `start` validates some values only after parsing. A valid choice may fail there for another reason, such as a
    # missing flag, so the test is whether it fails in the same way as an invalid one.
    for dry_run in ("-h", "--print-config"):
        rejection = error("no-such-choice", dry_run)
        if "no-such-choice" in rejection:
            return error(choice, dry_run) != rejection.replace("no-such-choice", choice)
    return False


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
    if not table:
        for name in UNLISTED_TABLES:
            yield from node_settings(binary, directory, name)
