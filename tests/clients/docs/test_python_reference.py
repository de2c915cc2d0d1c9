"""The Python reference says what the client's docstrings say, and omits nothing that is public."""

import shutil
from pathlib import Path

import pytest

from docs.python_reference import PAGE, REGENERATE, SOURCE, load, problems, render


def test_every_public_item_is_documented() -> None:
    assert problems(load()) == []


def test_the_page_is_up_to_date() -> None:
    advice = f"{PAGE.name} is out of date; run: {REGENERATE}"
    assert PAGE.read_text(encoding="utf-8").splitlines() == render(load()).splitlines(), advice


@pytest.mark.parametrize(
    ("file", "addition", "expected"),
    [
        ("_blocking.py", "    def extra(self) -> None: ...", ["Client.extra has no docstring"]),
        ("_events.py", "    extra: int", ["Checkpoint.extra has no docstring"]),
        (
            "errors.py",
            "class Extra: ...",
            ["errors.Extra is in no section of the page", "errors.Extra has no docstring"],
        ),
    ],
)
def test_an_undocumented_addition_is_found(tmp_path: Path, file: str, addition: str, expected: list[str]) -> None:
    shutil.copytree(SOURCE, tmp_path / "src")
    with (tmp_path / "src/cribwork" / file).open("a", encoding="utf-8") as module:
        module.write(f"\n{addition}\n")
    assert problems(load(tmp_path / "src")) == expected
