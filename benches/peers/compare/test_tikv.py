"""How the comparison starts TiKV. The programs are those of stand_in.py."""

import json
import re
import shlex
import sys
import tomllib
from collections import Counter
from pathlib import Path

import pytest

from compare import go_load, programs, tikv
from compare.cases import Case
from compare.sample import RETRIES

STAND_IN = Path(__file__).with_name("stand_in.py")
# Without these flags, the programs would listen on their fixed default ports.
LISTENERS = {"pd-server": ("--client-urls", "--peer-urls"), "tikv-server": ("--addr", "--status-addr")}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of the stand-ins, their records and their logs."""
    for name in (*LISTENERS, "load"):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, str(STAND_IN), name])} "$@"\n')
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("TIKV_BIN", str(tmp_path))
    monkeypatch.setenv("STAND_INS", str(tmp_path))
    monkeypatch.delenv("TIKV_CONFIG", raising=False)
    monkeypatch.setattr(programs, "go_load", lambda: str(tmp_path / "load"))
    return tmp_path


def calls(home: Path, program: str) -> list[list[str]]:
    return [json.loads(path.read_text()) for path in home.glob(f"{program}.*.json")]


def value(arguments: list[str], flag: str) -> str:
    return arguments[arguments.index(flag) + 1]


def still_running(home: Path) -> list[Path]:
    return [path for path in home.glob("*-server.*.json") if Path("/proc", path.name.split(".")[1]).exists()]


def test_orders_run_through_client_go_on_evenly_led_ranges(home: Path) -> None:
    with tikv.start(Case("order", workers=5), home) as load:
        leaders = Counter(json.loads((home / "leaders.json").read_text()))
        sample = load(1)
        assert len(still_running(home)) == 6
    assert not still_running(home)
    assert sorted(leaders.values()) == [5, 6, 6]
    assert (sample.ops, sample.ops_per_s, sample.more) == (200, 100, {RETRIES: 0.25})
    actions = {arguments[0]: arguments for arguments in calls(home, "load")}
    assert sorted(actions) == ["order", "split", "stock", "timestamps"]
    assert [value(actions["order"], flag) for flag in ("-client", "-workers")] == ["client-go", "5"]


def test_a_failover_kills_a_store_of_a_new_cluster(home: Path) -> None:
    with tikv.start(Case("go-failover"), home) as load:
        assert not still_running(home)
        assert load(1).p50_ms == 1
    (failover,) = (arguments for arguments in calls(home, "load") if arguments[0] == "failover")
    assert (home / f"tikv-server.{value(failover, '-pid')}.json").exists()
    assert not still_running(home)


def test_gets_read_the_keys_that_were_written_before(home: Path) -> None:
    with tikv.start(Case("go-get", keys=5000), home) as load:
        assert load(1).peaks[go_load.PEAK_RSS] > 0
    actions = {arguments[0]: arguments for arguments in calls(home, "load")}
    for action in "fill", "get":
        assert [value(actions[action], flag) for flag in ("-shape", "-keys")] == ["spread", "5000"]


def test_the_servers_stay_on_loopback_and_report_to_nobody(home: Path) -> None:
    with tikv.start(Case("go-transfer"), home):
        pass
    listening = [value(it, flag) for name, flags in LISTENERS.items() for it in calls(home, name) for flag in flags]
    assert len(set(listening)) == 12
    assert all(re.fullmatch(r"(http://)?127\.0\.0\.1:\d+", address) for address in listening)
    for arguments in calls(home, "pd-server"):
        config = tomllib.loads(Path(value(arguments, "--config")).read_text())
        assert config["dashboard"]["enable-telemetry"] is False
        assert config["pd-server"]["dashboard-address"] == "none"
    for arguments in calls(home, "tikv-server"):
        assert "storage" in tomllib.loads(Path(value(arguments, "--config")).read_text())


def test_with_a_round_trip_all_parties_get_the_addresses_of_the_relay(home: Path) -> None:
    with tikv.start(Case("go-order", rtt=2), home):
        pass
    members = calls(home, "pd-server")
    stores = calls(home, "tikv-server")
    for arguments in members:
        assert value(arguments, "--advertise-client-urls") != value(arguments, "--client-urls")
        assert value(arguments, "--advertise-peer-urls") != value(arguments, "--peer-urls")
        assert value(arguments, "--advertise-peer-urls") in value(arguments, "--initial-cluster")
    assert all(value(it, "--advertise-addr") != value(it, "--addr") for it in stores)
    fronts = {value(it, "--advertise-client-urls").removeprefix("http://") for it in members}
    assert set(value(stores[0], "--pd-endpoints").split(",")) == fronts
    assert set(value(calls(home, "load")[0], "-endpoints").split(",")) == fronts


def test_a_store_that_exits_ends_the_case_with_its_log(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STAND_IN_FAILS", "tikv-server")
    message = r"tikv\d exited with status 1:\nthe stand-in does not start"
    with pytest.raises(RuntimeError, match=message), tikv.start(Case("order"), home):
        pass
    assert not still_running(home)


def test_the_user_names_a_directory_with_both_programs(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert tikv.version() == "tikv-server 8.5.1, pd-server 8.5.1"
    (home / "pd-server").unlink()
    with pytest.raises(programs.Missing, match="pd-server is missing: set TIKV_BIN"):
        tikv.version()
    monkeypatch.delenv("TIKV_BIN")
    with pytest.raises(programs.Missing, match="TiKV is missing: set TIKV_BIN"):
        tikv.version()
