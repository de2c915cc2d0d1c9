"""The comparison of names reports each incompatible edit of the clients of 9ea0644, and no compatible one."""

import re
from collections.abc import Sequence
from pathlib import Path

import pytest

from client_names import broken, export, go_names, python_names
from released_clients import items_of

RELEASE = "9ea0644"
# A file, a regular expression, and what replaces each match.
Edit = tuple[str, str, str]

# Each edit has the start of an item that it breaks.
PYTHON_BREAKS: list[tuple[Edit, str]] = [
    (("__init__.py", r'    "unpack",\n', ""), "def cribwork.unpack("),
    (("keys.py", r'"bounds", ', ""), "def cribwork.keys.bounds("),
    (("_blocking.py", r"def get_int\(", "def get_integer("), "def cribwork.Snapshot.get_int("),
    (("_blocking.py", r"def position\(", "def _position("), "attribute cribwork.Feed.position"),
    (("_blocking.py", r"    @property\n", ""), "attribute cribwork.Transaction.commit_ts"),
    (("_blocking.py", r"def __iter__\(", "def _events("), "protocol cribwork.Feed.__iter__"),
    (("_blocking.py", r"one_shot: OneShot", "request: OneShot"), "def cribwork.Client.apply("),
    (("_blocking.py", r"(timestamp: int \| None = None), \*", r"*, \1"), "def cribwork.Client.snapshot("),
    (("_blocking.py", r"self, \*keys", "self, first=b'', *keys"), "def cribwork.Client.follow("),
    (("_blocking.py", r"def next\(self", "def next(self, *, wait"), "def cribwork.Feed.next("),
    (("_blocking.py", r"keyspace: str \| None = None", "keyspace: str"), "def cribwork.Client("),
    (("_client.py", r"DEFAULT_TIMEOUT = 30.0", "DEFAULT_TIMEOUT = 10.0"), "def cribwork.AsyncClient("),
    (("_client.py", r"def snapshot\(", "async def snapshot("), "def cribwork.AsyncClient.snapshot("),
    (("_transaction.py", r"self\.commit_ts", "self._commit_ts"), "attribute cribwork.AsyncTransaction.commit_ts"),
    (("_events.py", r"    last: bool\n", ""), "attribute cribwork.Change.last"),
    (("_events.py", r"(    start_ts: int\n)(    commit_ts: int\n)", r"\2\1"), "def cribwork.Change("),
    (("_events.py", r"frozen=True", ""), "protocol cribwork.Position.__hash__"),
    (("_tls.py", r"    @classmethod\n", ""), "static def cribwork.Tls.from_directory("),
    (("errors.py", r"Error, TimeoutError", "Error"), "class cribwork.DeadlineExceeded has the base TimeoutError"),
    (("errors.py", r"CW-CLIENT-FINISHED", "CW-CLIENT-CLOSED"), "attribute cribwork.Closed.code = "),
    (("__init__.py", r"\Z", "from .errors import TooOld as Denied\n"), "class cribwork.errors.Denied is "),
]
PYTHON_ADDITIONS: list[Edit] = [
    ("__init__.py", r"__all__ = \[", 'from .keys import bounds\n__all__ = ["bounds",'),
    ("_blocking.py", r"tls: Tls \| None = None,", r"proxy: object = object(), \g<0>"),
    ("_blocking.py", r"def next\(self", "def next(self, timeout=None"),
    ("_blocking.py", r"def get_many\(self, keys: Iterable\[Key\]", r"\g<0> = ()"),
    ("_blocking.py", r"inner: AsyncFeed\)", "inner: AsyncFeed, lock: object)"),
    ("_blocking.py", r"\Z", "\n    def ping(self) -> None: ...\n"),
    ("_events.py", r"    last: bool\n", r"\g<0>    size: int = 0\n"),
    ("errors.py", r"class Denied\(Error", r"\g<0>, PermissionError"),
]
# All edits are made at once, because each version must be compiled.
GO_BREAKS: list[tuple[Edit, str]] = [
    (("apply.go", r"func IfAtMost\(", "func ifAtMost("), "func cribwork.IfAtMost("),
    (("apply.go", r"func Min\(key \[\]byte, number int64", r"\g<0>, _ ...bool"), "func cribwork.Min("),
    (("apply.go", r"(\t|e\.)Condition\b", r"\1Index"), "field cribwork.UnmetError.Condition "),
    (("db.go", r"const DefaultTimeout = .*", "const DefaultTimeout = 30e9"), "const cribwork.DefaultTimeout "),
    (("db.go", r"Endpoints \[\]string", "Endpoints sort.StringSlice"), "field cribwork.Config.Endpoints "),
    (("errors.go", r"\tstatus codes.Code", r"\g<0>; causes []error"), "type cribwork.Error is comparable"),
    (
        ("position.go", r"\(p Position\) MarshalText", "(p *Position) MarshalText"),
        "func cribwork.Position.MarshalText(",
    ),
    (("txn.go", r"\) CommitTimestamp\(", ") Timestamp("), "func (*cribwork.Txn).CommitTimestamp("),
    (("tuple/unpack.go", r"ErrMalformed", "errMalformed"), "var tuple.ErrMalformed "),
]
GO_ADDITIONS: list[Edit] = [
    (
        "apply.go",
        r"Get\(key \[\]byte\) Op \{ return Op\{get: present\(key",
        "Get(k []uint8) (op Op) { return Op{get: present(k",
    ),
    ("db.go", r"\tKeyspace string", r"\g<0>; NoProxy bool"),
    ("db.go", r"\Z", "\nfunc (db *DB) Ping() {}\n\nconst Version = 2\n"),
    ("errors.go", r"\(e \*Error\) Unwrap", "(e Error) Unwrap"),
    ("snapshot.go", r"scanOptions", "selection"),
    ("txn.go", r"scanOptions", "selection"),
]


def edit(directory: Path, edits: Sequence[Edit]) -> None:
    for name, pattern, replacement in edits:
        text, count = re.subn(pattern, replacement, (directory / name).read_text())
        assert count, f"{name} has no {pattern}"
        (directory / name).write_text(text)


def broken_in_python(directory: Path, edits: Sequence[Edit]) -> list[str]:
    clients = export(RELEASE, directory)
    edit(clients / "python/src/cribwork", edits)
    return list(broken({it for it in items_of(RELEASE) if it.startswith("python ")}, python_names(clients)))


def broken_in_go(directory: Path, edits: Sequence[Edit]) -> list[str]:
    clients = export(RELEASE, directory)
    edit(clients / "go", edits)
    return list(broken({it for it in items_of(RELEASE) if it.startswith("go ")}, go_names(clients)))


@pytest.mark.parametrize(("change", "item"), PYTHON_BREAKS, ids=[item for _, item in PYTHON_BREAKS])
def test_a_break_in_python_is_reported(tmp_path: Path, change: Edit, item: str) -> None:
    assert any(it.startswith(f"python {item}") for it in broken_in_python(tmp_path, [change]))


def test_additions_in_python_pass(tmp_path: Path) -> None:
    assert broken_in_python(tmp_path, PYTHON_ADDITIONS) == []


def test_each_break_in_go_is_reported(tmp_path: Path) -> None:
    edits = [("db.go", r'\t"time"\n', '\t"sort"\n\t"time"\n'), *(change for change, _ in GO_BREAKS)]
    found, expected = broken_in_go(tmp_path, edits), sorted(f"go {item}" for _, item in GO_BREAKS)
    assert [item[: len(start)] for item, start in zip(found, expected, strict=True)] == expected


def test_additions_in_go_pass(tmp_path: Path) -> None:
    assert broken_in_go(tmp_path, GO_ADDITIONS) == []
