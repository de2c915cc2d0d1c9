"""Times as `date` prints them select the right data. The parser's unit tests have the full table of spellings."""

import json
from dataclasses import replace
from pathlib import Path

from data.commands import Cli, output_of
from harness.cluster import Cluster, started
from harness.wait import wait_for

DATE_OPTIONS = [["-R"], ["-Ins"], ["+%s"], ["+%F %T Asia/Kolkata"], []]


def test_every_flag_selects_the_same_moment(cli: Cli, tmp_path: Path) -> None:
    cli, backups = replace(cli, zone="Asia/Kolkata"), tmp_path / "backups"
    start = cli.json("backup", "create", backups)["timestamp_str"]
    cli("txn", "put", "k", "old")
    second = cli.json("timestamp")["unix_ms"] // 1000 + 1
    wait_for("the second to pass", lambda: cli.json("timestamp")["unix_ms"] > second * 1000)
    cli("txn", "apply", "put", "k", "new", "put", "l", "new")
    cli("backup", "create", backups)

    def changes(after: str, until: str) -> list[str]:
        lines = cli("feed", "follow", "--output=json", "--after", after, "--until", until).splitlines()
        return [line["value"] for line in map(json.loads, lines) if "key" in line]

    for options in DATE_OPTIONS:
        time = output_of("date", f"--date=@{second}", *options, zone=cli.zone).decode().strip()
        assert cli.json("timestamp", time)["unix_ms"] == second * 1000
        assert cli("txn", "get", "k", "--at", time) == b"old\n"
    assert cli("txn", "scan", "--count", "--at", time) == b"1\n"
    assert cli("txn", "get", "l", "--prefix", "--keys-only", "--at", time) == b""
    assert cli("txn", "export", "--at", time) == b'{"key":"k","value":"old"}\n'
    assert cli.json("txn", "apply", "absent", "l", "get", "k", "--at", time)["reads"][0]["value"] == "old"
    assert "CW-CLI-MISMATCH" in cli.stderr(1, "txn", "apply", "expect", "k", "new", "--at", time)
    assert (changes(start, time), changes(time, "now")) == (["old"], ["new", "new"])
    cli("backup", "verify", backups, "--against", "--at", time)
    with started(Cluster(tmp_path, stores=[1])) as other:
        target = replace(cli, endpoints=other.endpoints)
        target("restore", backups, "--to", time)
        assert target.pairs("txn") == {b"k": b"old"}


def test_the_present_can_be_read_but_not_the_future(cli: Cli) -> None:
    cli("txn", "put", "present", "1")
    soon = str(cli.json("timestamp")["unix_ms"] + 500)
    for time in (soon, "now"):
        assert cli("txn", "get", "present", "--at", time) == b"1\n"
    assert "in the future" in cli.stderr(64, "txn", "get", "present", "--at", "in 1h")


def test_a_conversion_needs_no_cluster_and_is_accepted_again() -> None:
    cli = Cli(endpoints="", zone="Europe/Berlin")
    converted = cli.json("timestamp", "497048931532800007")
    assert (converted["local"], converted["logical"]) == ("2030-01-31T13:00:00.000+01:00", 7)
    for field in ("timestamp_str", "time", "local", "unix_ms"):
        assert cli.json("timestamp", str(converted[field]))["time"] == "2030-01-31T12:00:00.000Z"
    assert "time zone is missing" in cli.stderr(64, "timestamp", "2030-01-31 12:00:00")
