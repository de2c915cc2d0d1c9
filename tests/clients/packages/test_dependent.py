"""A new project that depends on `cribwork-embedded`. Cargo resolves its dependencies without our lock file."""

import shutil
import tomllib
from pathlib import Path

import pytest

from packages.commands import ROOT, nightly, output
from packages.test_cargo_install import UNSET

CRATES = ("cribwork-client", "cribwork-embedded", "cribwork-server")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """The example of an embedded node, outside the workspace."""
    shutil.copytree(ROOT / "examples/embedded/src", tmp_path / "src")
    lines = ["[package]", 'name = "dependent"', 'edition = "2024"', "[workspace]", "[dependencies]", 'tempfile = "3"']
    lines += [f'{name} = {{ path = "{ROOT}/crates/{name.removeprefix("cribwork-")}" }}' for name in CRATES]
    (tmp_path / "Cargo.toml").write_text("\n".join(lines))
    return tmp_path


def openraft_versions(directory: Path) -> set[tuple[str, str]]:
    packages = tomllib.loads((directory / "Cargo.lock").read_text())["package"]
    return {(it["name"], it["version"]) for it in packages if it["name"].startswith("openraft")}


def test_it_gets_the_tested_version_of_every_openraft_crate(project: Path) -> None:
    output("cargo", "generate-lockfile", cwd=project, timeout=600)
    assert openraft_versions(project) == openraft_versions(ROOT) != set()


@nightly
def test_it_compiles_and_runs(project: Path) -> None:
    output("env", *UNSET, "cargo", "run", cwd=project, timeout=3 * 3600)
