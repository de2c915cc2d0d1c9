"""One command installs the Python package outside the checkout, and the README's transaction then runs."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

from harness.cluster import Cluster
from harness.markdown import REPOSITORY, example
from harness.process import installed, run

PACKAGE = REPOSITORY / "clients/python"
TRANSFER_LINES_MAX = 15
# pip finds the dependencies in a directory, and Python does not see the checkout.
OUTSIDE = {
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": str(installed("wheels")),
    "PIP_NO_CACHE_DIR": "1",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "PYTHONPATH": "",
}


def install_and_transfer(directory: Path, cluster: Cluster, *requirements: str | Path) -> None:
    python, log = directory / "venv/bin/python", directory / "install.log"
    run([sys.executable, "-m", "venv", "--without-pip", directory / "venv"], log)
    run([python, "-c", "import cribwork"], log, OUTSIDE, status=1)
    run([sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", *requirements], log, OUTSIDE)
    program = example("README.md", "import cribwork", cluster)
    assert len(program.splitlines()) <= TRANSFER_LINES_MAX
    (directory / "transfer.py").write_text(program)
    assert run([python, directory / "transfer.py"], log, OUTSIDE) == "70 30\n"


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("wheel")
    run([sys.executable, "-m", "pip", "wheel", "--no-deps", "-w", directory, PACKAGE], directory / "build.log", OUTSIDE)
    (built,) = directory.glob("cribwork-*-py3-none-any.whl")
    return built


def test_the_wheel_has_the_protocol_and_the_types(wheel: Path) -> None:
    with ZipFile(wheel) as archive:
        assert {"cribwork/py.typed", "cribwork/coordinator.proto", "cribwork/feed.proto"} <= set(archive.namelist())


def test_from_a_wheel_with_the_oldest_dependencies(wheel: Path, shared: Cluster, tmp_path: Path) -> None:
    wanted = tomllib.loads((PACKAGE / "pyproject.toml").read_text())["project"]["dependencies"]
    install_and_transfer(tmp_path, shared, wheel, *(requirement.replace(">=", "==") for requirement in wanted))


def test_from_a_git_url(shared: Cluster, tmp_path: Path) -> None:
    # This repository has the files as they are now, committed or not.
    clone = tmp_path / "clone"
    shutil.copytree(PACKAGE, clone / "clients/python")
    git = ["git", "-C", str(clone), "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--no-gpg-sign", "-m", "copy"]):
        subprocess.run([*git, *arguments], check=True)
    install_and_transfer(tmp_path, shared, f"git+file://{clone}#subdirectory=clients/python")
