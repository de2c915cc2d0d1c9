"""Unmodified clients use raw and transactional keys under prefixes of 40 bytes, while the ranges inside them change.

All clients run at once on one cluster, each under its own prefix. Every result is compared with a model.
"""

import random
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from harness.cluster import Cluster, running_cluster
from harness.prefix import raw_ranges, try_merge, try_split
from harness.wait import wait_for
from prefix.driver import Driver, clients
from prefix.model import HOT_KEYS, Model

Wait = Callable[[str, Callable[[], object]], None]


class Outages:
    """Counts the starts and the ends of outages."""

    count = 0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("prefix")) as started:
        started.ask("config", "set", "merge_below", "0B")
        yield started


@pytest.fixture(scope="module")
def models(cluster: Cluster) -> Iterator[list[Model]]:
    with ExitStack() as stack:
        drivers = [stack.enter_context(Driver(client, cluster.directory)) for client in clients(cluster)]
        models = [Model(driver, chr(ord("b") + at), lambda: Outages.count) for at, driver in enumerate(drivers)]
        assert all(len(model.prefix) == 40 for model in models)
        each(models, Model.connect)
        yield models


def each(models: Sequence[Model], action: Callable[[Model], None]) -> None:
    with ThreadPoolExecutor(len(models)) as pool:
        list(pool.map(action, models))


@contextmanager
def repeating(models: Sequence[Model], action: Callable[[Model], None]) -> Iterator[Wait]:
    """Let every client repeat an action, and yield a wait that ends if one of them fails. Then check all rows."""
    stop = threading.Event()

    def repeat(model: Model) -> None:
        while not stop.wait(0.01):
            action(model)

    with ThreadPoolExecutor(len(models)) as pool:
        workers = [pool.submit(repeat, model) for model in models]

        def wait(what: str, condition: Callable[[], object]) -> None:
            wait_for(what, lambda: [worker.result() for worker in workers if worker.done()] or condition(), 0.3)

        try:
            yield wait
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    each(models, Model.read_everything)


def wait_for_calls(wait: Wait, models: Sequence[Model], calls: int) -> None:
    targets = {model: model.checked.total() + calls for model in models}
    try:
        wait("every client to make progress", lambda: all(it.checked.total() >= targets[it] for it in models))
    except TimeoutError as error:
        error.add_note(str({it.name: it.errors[-1:] for it in models if it.checked.total() < targets[it]}))
        raise


def range_counts(cluster: Cluster, models: Sequence[Model]) -> list[int]:
    starts = [bytes.fromhex(found["start_hex"]) for found in cluster.ask("ranges")]
    return [sum(start.startswith(model.prefix.encode()) for start in starts) for model in models]


def have_split(cluster: Cluster, models: Sequence[Model], before: Sequence[int]) -> bool:
    return all(now > then for now, then in zip(range_counts(cluster, models), before, strict=True))


def test_a_prefix_splits_by_size(cluster: Cluster, models: list[Model]) -> None:
    before = range_counts(cluster, models)
    each(models, Model.write_large_rows)
    with repeating(models, Model.get) as wait:
        cluster.ask("config", "set", "split_size", "1MiB")
        wait("a split inside each prefix", lambda: have_split(cluster, models, before))
    cluster.ask("config", "set", "split_size", "256MiB")


def test_a_prefix_splits_by_load(cluster: Cluster, models: list[Model]) -> None:
    each(models, Model.write_hot_rows)
    before = range_counts(cluster, models)
    with repeating(models, lambda model: model.get(HOT_KEYS)) as wait:
        cluster.ask("config", "set", "split_load", "100")
        wait("a split inside each prefix", lambda: have_split(cluster, models, before))
    cluster.ask("config", "set", "split_load", "0")
    each(models, Model.write_large_rows)


def test_splits_merges_and_a_crash(cluster: Cluster, models: list[Model]) -> None:
    def reshape(model: Model) -> None:
        prefix = model.prefix.encode()
        wanted = len(raw_ranges(cluster, prefix)) + 2

        def has_split() -> bool:
            try_split(cluster, random.choice(model.keys[1:-1]).encode())
            return len(raw_ranges(cluster, prefix)) >= wanted

        wait("two splits", has_split)
        wait("a merge", lambda: try_merge(cluster, prefix))

    with repeating(models, Model.step) as wait:
        each(models, reshape)
        wait_for_calls(wait, models, 40)
        # This store serves the covering region of a prefix, and relays for the others.
        victim = cluster.leader_of(models[2].prefix.encode())
        Outages.count += 1
        cluster.stop(victim)
        wait_for_calls(wait, models, 20)
        cluster.start(victim)
        cluster.wait_until_ready()
        Outages.count += 1
        each(models, reshape)
        wait_for_calls(wait, models, 40)
    for model in models:
        print(model.name, dict(model.checked), f"{len(model.errors)} errors", model.errors[:3])
    cluster.verify_replicas()
