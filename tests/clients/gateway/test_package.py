"""The parts of the Python package that need no cluster."""

import copy
import json
import pickle
import struct
import subprocess
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from cribwork import Client, DeadlineExceeded, Float32, OneShot, Overflow, Position, Tls, pack, unpack
from cribwork.keys import Element, bounds

from harness.markdown import REPOSITORY

PACKAGE = REPOSITORY / "clients/python"
VECTORS = json.loads((REPOSITORY / "clients/vectors.json").read_text())
KINDS: dict[str, Callable[[Any], Element]] = {
    "bool": bool,
    "bytes": bytes.fromhex,
    "double": lambda bits: struct.unpack(">d", bytes.fromhex(bits))[0],
    "float": lambda bits: Float32(struct.unpack(">f", bytes.fromhex(bits))[0]),
    "int": int,
    "string": str,
    "tuple": lambda items: elements(items),
    "uuid": UUID,
}


def elements(items: list[Any]) -> tuple[Element, ...]:
    return tuple(item and next(KINDS[kind](value) for kind, value in item.items()) for item in items)


def test_tuples_match_the_vectors() -> None:
    assert VECTORS["tuples"]
    for case in VECTORS["tuples"]:
        expected = elements(case["elements"])
        assert pack(expected).hex() == case["packed"]
        # Unlike `==`, this tells 1 from 1.0 and True, and accepts NaN.
        assert repr(unpack(bytes.fromhex(case["packed"]))) == repr(expected)


def test_spans_match_the_vectors() -> None:
    for case in VECTORS["ranges"]:
        assert [bound.hex() for bound in bounds(elements(case["elements"]))] == [case["start"], case["end"]]
    for case in VECTORS["prefixes"]:
        assert [bound.hex() for bound in bounds(bytes.fromhex(case["prefix"]))] == [case["prefix"], case["end"]]


def test_malformed_tuples_are_refused() -> None:
    for packed in VECTORS["invalid"]:
        with pytest.raises(ValueError, match=r"tuple|utf-8"):
            unpack(bytes.fromhex(packed))
    with pytest.raises(ValueError, match="within each other"):
        unpack(b"\x05" * 2000 + b"\x00" * 2000)


def test_the_generated_code_and_the_shipped_protos_are_current(tmp_path: Path) -> None:
    subprocess.run([sys.executable, PACKAGE / "generate.py", tmp_path], check=True)
    fresh = {file.name: file.read_bytes() for file in (tmp_path / "cribwork").iterdir()}
    shipped = {it.name: it.read_bytes() for kind in ("*.proto", "*_pb2.*") for it in PACKAGE.glob(f"src/*/{kind}")}
    assert fresh["coordinator.proto"] == (REPOSITORY / "proto/cribwork/coordinator.proto").read_bytes()
    stale = [name for name in fresh | shipped if fresh.get(name) != shipped.get(name)]
    assert not stale, "run clients/python/generate.py"


def test_the_version_is_that_of_the_release() -> None:
    release = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert tomllib.loads((PACKAGE / "pyproject.toml").read_text())["project"]["version"] == release


def test_positions_have_a_text_form() -> None:
    for text, position in [
        ("7@9", Position(7, 9)),
        ("7@9.3", Position(7, 9, history=3)),
        ("7@9/5/00ff", Position(7, 9, 5, b"\x00\xff")),
        ("7@9.3/5/00ff", Position(7, 9, 5, b"\x00\xff", 3)),
    ]:
        assert (Position.parse(text), str(position)) == (position, text)
    assert Position.parse("7") == Position(7)
    for text in ("", "7@", "7@9.", "7.3", f"7@9.{1 << 64}", "-7", "7@9/5/f", "7\n", str(1 << 64)):
        with pytest.raises(ValueError, match="is not a position"):
            Position.parse(text)


def test_wrong_arguments_fail_before_any_call(tmp_path: Path) -> None:
    wrong: Any = 1.5
    (tmp_path / "ca.crt").write_text("text")
    cases: list[tuple[type[Exception], str, Callable[[], object]]] = [
        (ValueError, "no endpoints", lambda: Client([])),
        (ValueError, "HOST:PORT", lambda: Client("127.0.0.1")),
        (ValueError, "HOST:PORT", lambda: Client("http://127.0.0.1:20160")),
        (ValueError, "HOST:PORT", lambda: Client("127.0.0.1:70000")),
        (ValueError, "above 0", lambda: Client(timeout=0)),
        (ValueError, "negative", lambda: Client().snapshot().scan(limit=-1)),
        (ValueError, "not a timestamp", lambda: Client().snapshot(0)),
        (TypeError, "not one key", lambda: Client().snapshot().get_many("key")),
        (TypeError, "a key must be", lambda: OneShot().delete(wrong)),
        (TypeError, "a value must be", lambda: OneShot().put("key", True)),
        (TypeError, "expected an int", lambda: OneShot().add("key", wrong)),
        (TypeError, "cannot be pickled", lambda: pickle.dumps(Client())),
        (Overflow, "64 bits", lambda: OneShot().add("key", 1 << 63)),
        (ValueError, "not a PEM file", lambda: Tls(tmp_path / "ca.crt")),
        (ValueError, "both cert and key", lambda: Tls(tmp_path / "ca.crt", cert="user.crt")),
        (FileNotFoundError, "ca.crt", lambda: Tls.from_directory(tmp_path / "absent", "root")),
    ]
    for kind, text, case in cases:
        with pytest.raises(kind, match=text):
            case()


def test_a_copy_of_a_one_shot_transaction_is_its_own() -> None:
    original = OneShot().put("a", 1)
    before = pickle.dumps(original)
    copy.copy(original).put("b", 2)
    assert pickle.dumps(original) == before


def test_an_error_can_be_passed_to_another_process() -> None:
    passed = pickle.loads(pickle.dumps(DeadlineExceeded("late", hint="wait")))
    assert (type(passed), str(passed)) == (DeadlineExceeded, "late (CW-CLIENT-TIMEOUT); hint: wait")
