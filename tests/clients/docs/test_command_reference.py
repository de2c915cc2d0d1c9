"""The command reference says what the binary's help says."""

import os
from pathlib import Path

import pytest

from docs.command_reference import PAGE, REGENERATE, render


@pytest.fixture
def binary() -> Path:
    return Path(os.environ["CRIBWORK"])


def test_the_page_is_up_to_date(binary: Path) -> None:
    advice = f"{PAGE.name} is out of date; run: {REGENERATE.replace('BINARY', str(binary))}"
    assert PAGE.read_text(encoding="utf-8").splitlines() == render(binary).splitlines(), advice


def test_the_page_does_not_depend_on_the_environment(binary: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = render(binary)
    for name, value in {"COLUMNS": "40", "CLICOLOR_FORCE": "1", "CRIBWORK_USER": "alice"}.items():
        monkeypatch.setenv(name, value)
    assert render(binary) == page
    assert page.count("- `--endpoints <") == 1
