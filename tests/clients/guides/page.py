"""The steps of a guide, and the comparison of their output with the page (see ../README.md#guides)."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.markdown import promised

PART = re.compile(r"^<!-- (follow|run): (.*?) -->$|^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
# A line, its continuation lines, and a here-document.
COMMAND = re.compile(r"[^\n]*<<'?EOF'?[^\n]*\n.*?^EOF\n|(?:[^\n]*\\\n)*[^\n]*\n", re.DOTALL | re.MULTILINE)
# Hashes, and numbers with their units, differ from run to run.
VARIES = re.compile(r"\b[0-9a-f]{8,}\b|\d+(?:[.,]\d+)*(?: ?(?:[KMGT]i?B|kB|B|[nµum]?s|m|h)\b)?")


@dataclass(frozen=True)
class Step:
    command: str
    output: str | None = None
    """What the page shows. `None` accepts any output."""

    def accepts(self, status: int, output: str) -> bool:
        expected = re.search(r"# exit status (\d+)", self.command)
        if status != (int(expected[1]) if expected else 0):
            return False
        if self.output is None:
            return True
        pattern = "".join(
            r"(?:.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
            for line in _normalised(self.output)
        )
        return re.fullmatch(pattern, "".join(f"{line}\n" for line in _normalised(output))) is not None


class PythonStep(Step):
    """A block of Python. Its output must match exactly, because its numbers are results."""

    def accepts(self, status: int, output: str) -> bool:
        return (status, output) == (0, self.output)


def _normalised(output: str) -> list[str]:
    return [" ".join(VARIES.sub("0", line).split()) for line in output.splitlines() if line.strip()]


def steps(page: Path, heading: str | None = None) -> Iterator[Step]:
    """Yield the steps of a page, or of the section with this second-level heading."""
    text = page.read_text()
    # The Python blocks of other pages are programs for TiKV's clients, which the reader saves as files.
    uses_python_client = "\nimport cribwork\n" in text
    if heading:
        text = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    for directive, argument, language, block in PART.findall(text):
        if directive == "follow":
            other, section = argument.split(", ", 1)
            yield from steps(page.parent / other, section)
        elif directive == "run" or language == "bash":
            yield Step(argument or block)
        elif language == "python" and uses_python_client:
            yield PythonStep(block, "".join(f"{line}\n" for line in promised(block)))
        elif language == "console":
            for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                command = COMMAND.match(step)
                assert command
                yield Step(command[0].rstrip(), step[command.end() :])
