"""Generates the command reference from a binary's `--help`. Needs only the standard library.

Usage: python3 tests/clients/docs/command_reference.py BINARY
"""

import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/commands.md"
REGENERATE = "python3 tests/clients/docs/command_reference.py BINARY"
INTRODUCTION = f"""\
# Commands

<!-- Generated. Edit the help in crates/cli/src/args, then run: {REGENERATE} -->

This page is generated from `cribwork COMMAND --help`. [Command-line conventions](cli.md) describes what the commands
have in common: the spelling of keys, timeouts, exit statuses and JSON output."""

GLOBAL_SECTIONS = ("Global options", "TLS options")
# A heading of clap's, and the indented or empty lines under it.
SECTION = re.compile(r"^(Commands|Arguments|Options|\w+ options|\w+ commands):\n((?: .*\n|\n)*)", re.MULTILINE)
# One command, argument or option. Its description follows on the same line, or on lines that are indented further.
ENTRY = re.compile(r"^ {2,6}(\S+(?: \S+)*)(.*\n(?: {7,}.*\n|\n)*)", re.MULTILINE)
BUILT_IN = ("help", "-h, --help")


@dataclass(frozen=True)
class Help:
    words: tuple[str, ...]
    summary: str
    usage: str
    sections: dict[str, dict[str, str]]
    notes: str


def read_help(binary: Path, words: tuple[str, ...]) -> Help:
    # The help shows the program's name and the values of variables, and takes its width from a terminal on any stream.
    text = subprocess.run(
        ["cribwork", *words, "--help"],
        executable=binary.resolve(),
        env={"COLUMNS": "10000"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        timeout=60,
        check=True,
    ).stdout
    sections = {
        title: {name: description for name, description in ENTRY.findall(body) if name not in BUILT_IN}
        for title, body in SECTION.findall(text)
    }
    summary, rest = SECTION.sub("", text).split("\n\nUsage: ")
    usage, _, notes = rest.partition("\n\n")
    return Help(words, summary, usage, sections, notes)


def walk(binary: Path, *words: str) -> Iterator[Help]:
    yield (command := read_help(binary, words))
    for title, entries in command.sections.items():
        if title.lower().endswith("commands"):
            for word in entries:
                yield from walk(binary, *words, word)


def markdown(text: str) -> str:
    """Put help text on one line, with flags and variables as code, and with Markdown's own characters escaped."""
    parts = re.sub(r"\[env: (\w+)=\]", r"[env: `\1`]", " ".join(text.split())).split("`")
    escaped = (re.sub(r"[*<\\]", r"\\\g<0>", part) for part in parts[::2])
    parts[::2] = [re.sub(r"--[a-z][\w-]*", r"`\g<0>`", part) for part in escaped]
    return "`".join(parts)


def fill(text: str, bullet: str = "") -> str:
    indent = " " * len(bullet)
    return textwrap.fill(
        text, 120, initial_indent=bullet, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def code(text: str) -> str:
    return f"```text\n{textwrap.dedent(text).rstrip()}\n```"


def option_list(options: dict[str, str]) -> str:
    choice = re.compile(r"^ +- ([\w-]+):(.*)", re.MULTILINE)
    lines = []
    for name, description in options.items():
        text = choice.sub("", description).replace("Possible values:", "")
        lines.append(fill(f"`{name}`: {markdown(text)}", "- "))
        lines += [fill(f"`{value}`: {markdown(meaning)}", "  - ") for value, meaning in choice.findall(description)]
    return "\n".join(lines)


def blocks(command: Help) -> Iterator[str]:
    path = ("cribwork", *command.words)
    yield f"{'#' * max(2, len(path))} {' '.join(path)}"
    yield fill(f"{markdown(command.summary)}.")
    yield code(command.usage)
    options: dict[str, str] = {}
    for title, entries in command.sections.items():
        if title.lower().endswith("commands"):
            if title != "Commands":
                yield f"{title}:"
            links = (f"[`{word}`](#{'-'.join(path)}-{word}): {markdown(text)}" for word, text in entries.items())
            yield "\n".join(fill(link, "- ") for link in links)
        elif title not in GLOBAL_SECTIONS:
            options |= entries
    if options:
        if "Commands" in command.sections or not command.words:
            yield "Options:"
        yield option_list(options)
    for indented, prose in re.findall(r"((?:^ .*\n)+)|(.+)", command.notes, re.MULTILINE):
        yield code(indented) if indented else fill(markdown(prose))


def render(binary: Path) -> str:
    root, *commands = walk(binary)
    page = [INTRODUCTION, *blocks(root)]
    for title in GLOBAL_SECTIONS:
        page += [f"### {title}", "These options go before or after any command.", option_list(root.sections[title])]
    for command in commands:
        for title in GLOBAL_SECTIONS:
            if command.sections[title].keys() != root.sections[title].keys():
                raise ValueError(f"`{' '.join(command.words)}` has {title} of its own, which the page would omit")
        page += blocks(command)
    return "\n\n".join(page) + "\n"


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(f"usage: {REGENERATE}")
    PAGE.write_text(render(Path(sys.argv[1])), encoding="utf-8")
