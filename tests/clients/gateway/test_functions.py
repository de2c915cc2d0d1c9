"""Functions of transactions whose commit would look like a success, and similar ones that are right."""

import asyncio
import csv
import io
import itertools
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any

import cribwork
import pytest
from cribwork import AsyncClient, AsyncTransaction, Client, OneShot, Transaction
from cribwork.coordinator_pb2 import CommitResponse

from gateway.proxy import Proxy
from harness.cluster import Cluster

ROWS = ["a", "b", "c"]
global_rows: Iterable[object] = ()

# A case turns the prefix into the arguments of `run`.
Case = Callable[[bytes], tuple[Any, ...]]


def load(tx: Transaction, p: bytes, rows: Iterable[object]) -> None:
    for number, _ in enumerate(rows):
        tx.put(p + b"%d" % number, "")


def load_global(tx: Transaction, p: bytes) -> None:
    load(tx, p, global_rows)


def with_global(p: bytes) -> tuple[Any, ...]:
    global global_rows
    global_rows = iter(ROWS)
    return (lambda tx: load_global(tx, p),)


def captured(p: bytes, rows: Iterable[object]) -> Callable[[Transaction], None]:
    return lambda tx: load(tx, p, rows)


def decorated(function: Callable[..., None]) -> Callable[..., None]:
    return wraps(function)(lambda *arguments: function(*arguments))


class Loader:
    def __init__(self, p: bytes) -> None:
        self.p = p
        self.rows = map(str.upper, ROWS)

    def __call__(self, tx: Transaction) -> None:
        load(tx, self.p, self.rows)


class LazyProxy:
    """Has the methods of every type, as Flask's `request` does."""

    def __iter__(self) -> Iterator[str]:
        return iter(ROWS)

    def __next__(self) -> str:
        raise TypeError("not an iterator")


def started(rows: Iterator[str]) -> Iterator[str]:
    next(rows)
    return rows


USED_UP: dict[str, Case] = {
    "a generator": lambda p: (load, p, (row for row in ROWS)),
    "a list's iterator": lambda p: (load, p, iter(ROWS)),
    "a file": lambda p: (load, p, io.StringIO("a\nb\nc\n")),
    "a CSV reader": lambda p: (load, p, csv.DictReader(["header", *ROWS])),
    "a closure": lambda p: (captured(p, zip(ROWS, ROWS, strict=True)),),
    "a global variable": with_global,
    "a partial function": lambda p: (partial(load, p=p, rows=iter(ROWS)),),
    "a decorated function": lambda p: (decorated(captured(p, iter(ROWS))),),
    "a method": lambda p: (Loader(p).__call__,),
    "a callable object": lambda p: (Loader(p),),
    "an attribute": lambda p: (lambda tx, job: load(tx, p, job.rows), SimpleNamespace(rows=iter(ROWS))),
    "an item": lambda p: (lambda tx, job: load(tx, p, job["rows"]), {"rows": iter(ROWS)}),
    "a batch": lambda p: (lambda tx, rows: load(tx, p, itertools.islice(rows, 2)), started(row for row in ROWS * 3)),
}
HARMLESS: dict[str, Case] = {
    "a list": lambda p: (load, p, ROWS),
    "a generator of its own": lambda p: (lambda tx: load(tx, p, (row for row in ROWS)),),
    "a generator that it does not use": lambda p: (lambda tx, _: load(tx, p, ROWS), (row for row in ROWS)),
    "a counter": lambda p: (lambda tx, ids: load(tx, p, zip(ROWS, ids, strict=False)), itertools.count()),
    "a line number": lambda p: (lambda tx, reader: load(tx, p, [reader.line_num] * 3), csv.reader(ROWS)),
    "a log file": lambda p: (lambda tx: load(tx, p, [sys.stderr.write("")] * 3),),
    "a lazy proxy": lambda p: (load, p, LazyProxy()),
}


@pytest.fixture
def conflicting(proxied: Client, proxy: Proxy) -> Client:
    """A client whose first commit conflicts."""
    proxy.next["Commit"].append(lambda _: iter([CommitResponse(conflict={"key": b"hot"}).SerializeToString()]))
    return proxied


@pytest.mark.parametrize("name", USED_UP)
def test_a_function_does_not_run_again_after_it_has_advanced_an_iterator(
    name: str, conflicting: Client, p: bytes
) -> None:
    with pytest.raises(cribwork.InvalidRequest, match=r"hot.*iterator.*list"):
        conflicting.run(*USED_UP[name](p))
    assert list(conflicting.snapshot().scan(p)) == []
    # Without a conflict, one run is enough.
    conflicting.run(*USED_UP[name](p))
    assert list(conflicting.snapshot().scan(p)) != []


@pytest.mark.parametrize("name", HARMLESS)
def test_a_function_runs_again_if_it_has_lost_nothing(name: str, conflicting: Client, p: bytes) -> None:
    conflicting.run(*HARMLESS[name](p))
    assert len(list(conflicting.snapshot().scan(p))) == len(ROWS)


def test_a_function_may_store_the_position_of_a_feed(conflicting: Client, proxy: Proxy, p: bytes) -> None:
    async def main() -> None:
        async with AsyncClient(proxy.address) as db, await db.follow(p) as feed:
            await db.run(lambda tx: tx.put(p, str(feed.position)))

    asyncio.run(main())
    assert (len(proxy.calls("Commit")) >= 2, conflicting.snapshot().get(p) is not None) == (True, True)


def generator_function(tx: Transaction, p: bytes) -> Iterator[None]:
    tx.put(p, 1)
    yield


UNFINISHED: dict[str, Callable[[Any, bytes], object]] = {
    "a generator function": generator_function,
    "a generator expression": lambda tx, p: (tx.put(p, row) for row in ROWS),
    "a map of a method": lambda tx, p: map(tx.put, [p], ROWS, strict=False),
    "a map of a lambda": lambda tx, p: map(lambda row: tx.put(p, row), ROWS),
}


@pytest.mark.parametrize("name", UNFINISHED)
def test_a_result_that_has_changes_left_to_make_is_refused(name: str, db: Client, shared: Cluster, p: bytes) -> None:
    with pytest.raises(TypeError, match="return a list"):
        db.run(UNFINISHED[name], p)
    with pytest.raises(TypeError, match="return a list"):
        asyncio.run(AsyncClient(shared.endpoints).run(UNFINISHED[name], p))


def test_a_result_may_be_a_generator_over_what_was_read(db: Client, p: bytes) -> None:
    assert list(db.run(lambda tx: (it or b"none" for it in tx.put(p, 1).get_many([p, p + b"2"])))) == [b"1", b"none"]


def test_only_a_function_that_reads_must_be_asynchronous(shared: Cluster, p: bytes) -> None:
    def forgets_to_await(tx: AsyncTransaction) -> None:
        read = tx.get(p)
        read.close()
        tx.put(p, 2)

    async def main() -> None:
        async with AsyncClient(shared.endpoints) as db:
            await db.run(lambda tx: tx.put(p, 1))
            with pytest.raises(TypeError, match="async def"):
                await db.run(forgets_to_await)
            assert await db.run(lambda tx: tx.get_int(p)) == 1

    asyncio.run(main())


def test_a_scan_goes_on_after_an_error(db: Client, p: bytes) -> None:
    """A generator would have ended, and so have looked complete."""
    db.apply(OneShot().put(p + b"a", "text").put(p + b"b", 1))

    def function(tx: Transaction) -> None:
        rows = tx.add(p + b"a", 1).scan(p)
        with pytest.raises(cribwork.NotInteger):
            next(rows)
        next(rows)

    with pytest.raises(cribwork.NotInteger):
        db.run(function)
