"""`import` and `export` with the files of other programs, and with the output of other commands."""

import csv
import io
import json
import os
import pty
import re
import subprocess
from pathlib import Path

import pytest

from data.commands import Cli, output_of
from harness.etcd import DEBIAN_ETCD, Etcdctl, running_etcd
from harness.process import environment
from harness.wait import PATIENCE, wait_for

TEXTS = ["=1+1", "+A1", "-A1", "@SUM(A1)", "\t=1", "'=1", "a;=1", "b\n=1", 'c,"d"\r\n', " e ", "007", "0x61", "東京"]
TEXT_PAIRS = {text.encode(): text.encode() for text in TEXTS} | {b"json": b'{"a":1.10}', b"empty": b""}
PAIRS = TEXT_PAIRS | {b"\x00\xff": bytes(range(256)), b"key": b"value"}


@pytest.mark.parametrize(
    ("api", "name", "flags"),
    [
        ("kv", "rows.csv", ["--spreadsheet"]),
        ("txn", "rows.TSV.gz", []),
        ("txn", "rows.json.zst", ["--documents"]),
        ("kv", "rows", ["--format=etcd", "--compress=gzip"]),
    ],
)
def test_a_round_trip_loses_nothing(cli: Cli, tmp_path: Path, api: str, name: str, flags: list[str]) -> None:
    cli.fill(api, PAIRS)
    cli(api, "export", "--file", tmp_path / name, *flags)
    cli(api, "delete", "--all")
    assert cli.json(api, "import", tmp_path / name, "--dry-run") == {"rows": len(PAIRS), "dry_run": True}
    assert cli.pairs(api) == {}
    cli(api, "import", tmp_path / name)
    assert cli.pairs(api) == PAIRS


@pytest.mark.parametrize(("program", "ending"), [("gzip", "gz"), ("zstd", "zst")])
def test_compression_is_that_of_the_program(cli: Cli, tmp_path: Path, program: str, ending: str) -> None:
    rows, file = [{"key": "a", "value": os.urandom(200_000).hex()}], tmp_path / f"rows.json.{ending}"
    cli("txn", "import", stdin=output_of(program, stdin=json.dumps(rows, indent=2).encode()))
    cli("txn", "export", "--file", file)
    assert json.loads(output_of(program, "-d", stdin=file.read_bytes())) == rows


@pytest.mark.parametrize(("name", "separator"), [("csv", ","), ("tsv", "\t")])
def test_no_cell_is_a_formula_whatever_separator_is_assumed(cli: Cli, name: str, separator: str) -> None:
    written = io.StringIO()
    rows = [(key.decode(), value.decode()) for key, value in TEXT_PAIRS.items()]
    csv.writer(written, delimiter=separator).writerows([("key", "value"), *rows])
    cli("txn", "import", "--spaces=keep", stdin=written.getvalue().encode("utf-16"))
    assert cli.pairs("txn") == TEXT_PAIRS
    exported = cli("txn", "export", "--format", name).decode()
    for assumed in ",;\t":
        cells = [cell for row in csv.reader(io.StringIO(exported, newline=""), delimiter=assumed) for cell in row]
        assert len(cells) > len(TEXTS)
        assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@"))] == []


def test_another_program_reads_the_numbers_and_is_warned_of_the_rest(cli: Cli) -> None:
    cli.fill("txn", {b"a": b"-12.50", b"b": b"-25000000000", b"c": b"=1"})
    result = cli.run("txn", "export", "--format=csv")
    assert [row["value"] for row in csv.DictReader(io.StringIO(result.stdout.decode()))] == [
        "-12.50",
        "-25000000000",
        "'=1",
    ]
    assert b'formula in 1 cell, at the key "c"' in result.stderr


def test_a_repeated_key_is_named_however_far_apart_its_rows_are(cli: Cli, tmp_path: Path) -> None:
    """The keys are long, so that they exceed the memory in which the import compares them."""
    rows = b"key,value\nz,first\n" + b"".join(b"%04000d,\n" % number for number in range(1500)) + b"z,last\n"
    assert 'line 1503: the key "z" is also on line 2' in cli.stderr(0, "kv", "import", stdin=rows)
    assert cli("kv", "get", "z", "--raw") == b"last"
    command, env = cli.command("kv", "import", "--dry-run"), {**environment(), "TMPDIR": str(tmp_path / "missing")}
    result = subprocess.run(command, input=rows, env=env, capture_output=True, timeout=PATIENCE, check=True)
    assert b"were not checked for repeated keys: cannot write a file in TMPDIR" in result.stderr


def test_a_failed_export_keeps_the_old_file(cli: Cli, tmp_path: Path) -> None:
    (file := tmp_path / "rows.json").write_text("old")
    cli("kv", "put", "a", "1", "--ttl=1h")
    assert "has a ttl" in cli.stderr(64, "kv", "export", "--format=etcd", "--file", file)
    assert "future" in cli.stderr(64, "txn", "export", "--at=+1h", "--file", file)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_the_output_of_etcdctl_is_imported(cli: Cli, tmp_path: Path) -> None:
    with running_etcd(tmp_path, binary=DEBIAN_ETCD) as endpoints:
        etcdctl = Etcdctl(endpoints)
        for key, value in [("app/a", "ä\n"), ("app/b", "")]:
            etcdctl("put", key, value)
        for prefix in ("app/", "none/"):
            cli("txn", "import", stdin=etcdctl("get", "--prefix", prefix, "-w", "json").encode())
    assert cli.pairs("txn") == {b"app/a": "ä\n".encode(), b"app/b": b""}


def test_the_output_of_other_commands_is_imported(cli: Cli) -> None:
    start = cli.json("timestamp")["timestamp_str"]
    cli.fill("txn", PAIRS | {b"gone": b""})
    cli("txn", "delete", "gone")
    one = {b"key": b"value"}
    for words, expected in [("scan", PAIRS), ("get key", one), ("apply get key --one-shot", one)]:
        cli("kv", "delete", "--all")
        cli("kv", "import", stdin=cli("txn", *words.split(), "--output=json"))
        assert cli.pairs("kv") == expected
    assert "--output json" in cli.stderr(1, "kv", "import", stdin=cli("txn", "scan"))
    changes = cli("feed", "follow", "--after", start, "--until=now", "--output=json")
    cli("txn", "delete", "--all")
    cli("txn", "put", "gone", "back")
    cli("txn", "import", stdin=changes)
    assert cli.pairs("txn") == PAIRS


def test_a_printed_key_is_accepted_or_the_hint_spells_it(cli: Cli) -> None:
    keys = sorted([b"0x61", b"0xzz", b"a\n", b"b\\\xff", "c\u202e".encode()])
    cli.fill("kv", {key: key for key in keys})
    table = cli.run("kv", "scan")
    assert b"--keys-only" in table.stderr
    cells = [line.split()[0] for line in table.stdout.decode().splitlines()[1:]]
    for key, cell, listed in zip(keys, cells, cli("kv", "scan", "--keys-only").decode().split(), strict=True):
        assert cli("kv", "get", listed, "--raw") == key
        assert f"pass {listed}\n" in cli.stderr(64 if key == b"0xzz" else 1, "kv", "get", cell)
    assert "pass 0x610a" in cli.stderr(1, "kv", "get", "610a")
    assert "start_hex" in cli.stderr(0, "ranges", "--from", "etcd:default")
    for words in ("kv delete", "kv scan --prefix", "ranges --from", "txn apply get"):
        assert "pass 0x610a" in cli.stderr(0, *words.split(), r"a\n")


@pytest.mark.parametrize(
    ("program", "start", "filling"),
    [
        ("gzip", b'{"key":"a","value":"', b"x"),
        ("zstd", b'{"kvs":[{"key":"YQ==","value":"', b"x"),
        ("zstd", b'key,value\na,"', b"x" * 1023 + b"\n"),
        ("gzip", b"key\tvalue\na", b"\t"),
    ],
    ids=["jsonl", "etcd", "csv", "tsv"],
)
def test_a_huge_row_is_refused_at_its_start(
    cli: Cli, tmp_path: Path, program: str, start: bytes, filling: bytes
) -> None:
    """The file expands to 16 GiB. How little of it is read shows that the refusal is quick."""
    part = output_of(program, stdin=filling * ((8 << 20) // len(filling)))
    (path := tmp_path / "huge").write_bytes(output_of(program, stdin=start) + part * 2048)
    with path.open("rb", buffering=0) as file:
        command = cli.command("kv", "import")
        result = subprocess.run(command, stdin=file, env=environment(), capture_output=True, timeout=PATIENCE)
        assert file.tell() < 256 << 10 < path.stat().st_size
    assert (result.returncode, len(result.stderr) < 400) == (1, True)
    assert re.search(rb"line [12]: the row is longer than the limit", result.stderr)


@pytest.mark.parametrize("on_terminal", [True, False])
def test_progress_is_shown_before_the_input_ends(cli: Cli, on_terminal: bool) -> None:
    screen, stderr = pty.openpty() if on_terminal else os.pipe()
    os.set_blocking(screen, False)
    command, env = cli.command("kv", "import"), {**environment(), "TERM": "xterm"}
    shown = bytearray()
    with (
        open(screen, "rb", 0) as reader,
        subprocess.Popen(command, stdin=subprocess.PIPE, stderr=stderr, env=env) as run,
    ):

        def shows_rows() -> bool:
            assert run.stdin
            run.stdin.write(b'{"key":"a","value":"1"}\n' * 4096)
            shown.extend(reader.read() or b"")
            return bool(re.search(rb"\d+ rows, " if on_terminal else rb"note: \d+ rows so far", shown))

        wait_for("progress", shows_rows)
    os.close(stderr)
    assert run.returncode == 0
