"""The manual pages, the Compose file and the release workflow."""

import re
import tomllib
from pathlib import Path

import yaml

from packages.commands import ROOT, binary, output


def test_every_command_has_a_manual_page(tmp_path: Path) -> None:
    pages = tmp_path / "man/man1"
    output(binary(), "man", pages)
    listing = output(binary(), "--help").split("\nOptions:\n")[0]
    commands = set(re.findall(r"^  ([a-z-]+)", listing, re.MULTILINE)) - {"help"}
    assert {"start", "demo", "kv"} <= commands
    assert {f"cribwork-{name}.1" for name in [*commands, "kv-put"]} <= {page.name for page in pages.iterdir()}
    text = output("groff", "-man", "-Tascii", "-P-cbou", "-rHY=0", pages / "cribwork-start.1")
    for expected in "--join", "--log-level", "CRIBWORK_JOIN", "cribwork start --data-dir d1":
        assert expected in text


def test_man_reports_a_directory_that_it_cannot_create(tmp_path: Path) -> None:
    (tmp_path / "taken").touch()
    assert f'cannot write to "{tmp_path}/taken"' in output(binary(), "man", tmp_path / "taken", status=1)


def test_the_binary_accepts_the_commands_of_compose() -> None:
    services = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"]
    output(binary(), *services.pop("init")["command"], "--help")
    for name, service in services.items():
        config = tomllib.loads(output(binary(), *service["command"], "--print-config"))
        assert config["advertise"] == f"{name}:20160"
        assert config["join"] == [f"{node}:20160" for node in services]


def test_compose_publishes_each_nodes_ports_on_loopback() -> None:
    services = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"]
    del services["init"]
    for index, service in enumerate(services.values()):
        config = tomllib.loads(output(binary(), *service["command"], "--print-config"))
        ports = [int(config[key].removeprefix("0.0.0.0:")) for key in ("listen", "http")]
        assert service["ports"] == [f"127.0.0.1:{port + index}:{port}" for port in ports]


def test_compose_builds_its_image_once_and_never_pulls_it() -> None:
    services = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"].values()
    assert sum("build" in service for service in services) == 1
    assert {(service["image"], service["pull_policy"]) for service in services} == {("cribwork", "never")}


def test_actionlint() -> None:
    output("actionlint", ROOT / ".github/workflows/release.yml")
