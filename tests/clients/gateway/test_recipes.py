"""The programs of docs/recipes.md, and what the page says about them."""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout, suppress
from io import StringIO
from typing import Any

import pytest
from cribwork import Client, Closed, OutcomeUnknown, Transaction

from harness.cluster import STEADY, running_cluster
from harness.markdown import REPOSITORY, promised
from harness.wait import wait_for

WORKERS = 16
JOBS = 100

Page = dict[str, Any]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    """The variables of the page's program, once it has run."""
    blocks = re.findall(r"^```python\n(.*?)^```$", (REPOSITORY / "docs/recipes.md").read_text(), re.S | re.M)
    program = "\n".join(blocks)
    with running_cluster(tmp_path_factory.mktemp("recipes"), ranges=4, flags=STEADY) as cluster:
        variables: Page = {"endpoints": cluster.endpoints, "promised": promised(program)}
        with redirect_stdout(StringIO()) as output:
            exec(program.replace("127.0.0.1:20160", cluster.endpoints), variables)
        with variables["db"]:
            yield variables | {"printed": output.getvalue().splitlines()}


def test_the_programs_print_what_the_page_says(page: Page) -> None:
    assert (page["printed"], len(page["promised"])) == (page["promised"], 6)


def test_a_session_is_extended_by_its_use(page: Page) -> None:
    db = page["db"]
    db.put(("session", "short"), "ada", ttl=600)
    assert [db.run(page["resume"], token) for token in ("short", "unknown")] == [b"ada", None]
    snapshot = db.snapshot()
    assert snapshot.get_state(("session", "short")).deadline > snapshot.now() + 600


def test_concurrent_callers_get_exactly_the_limit(page: Page) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda _: page["is_allowed"]("busy", 10), range(30))) == 10


def test_the_holders_of_a_lock_take_turns_with_rising_tokens(page: Page) -> None:
    db = page["db"]
    db.delete("lock")
    held: list[int] = []

    def hold(number: int) -> None:
        token = db.run(page["lock"], b"%d" % number, 600).commit_ts
        held.append(token)
        db.run(page["unlock"], b"an earlier holder")
        assert db.get("lock") == b"%d" % number
        held.append(token)
        db.run(page["unlock"], b"%d" % number)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(hold, range(12)))
    assert (held, len(set(held))) == (sorted(held), 12)


def test_the_job_of_a_dead_worker_goes_to_another(page: Page) -> None:
    db = page["db"]
    number = db.run(lambda tx: tx.append("jobs", "abandoned")).number
    assert [db.run(page["claim"], seconds=1) for _ in range(2)] == [(number, b"abandoned")] * 2
    db.delete(("jobs", number))


def take(tx: Transaction) -> tuple[int, bytes]:
    number, job = tx.first(("jobs",), after=tx.get_int("taken")) or tx.wait()
    tx.put("taken", number)
    return number, job


@pytest.mark.parametrize("queue", ["claims", "position"])
def test_waiting_workers_do_each_job_once(page: Page, queue: str) -> None:
    """Each job finds the queue empty, so it could wake all workers. The runs depend on the machine's load."""
    db = page["db"]
    function: Callable[[Transaction], tuple[int, bytes]] = page["claim"] if queue == "claims" else take
    runs: list[None] = []
    done: list[int] = []

    def counted(tx: Transaction) -> tuple[int, bytes]:
        runs.append(None)
        return function(tx)

    def work(client: Client) -> None:
        with suppress(Closed, OutcomeUnknown):
            while True:
                number, _ = client.run(counted)
                client.delete(("jobs", number))
                done.append(number)

    clients = [Client(page["endpoints"]) for _ in range(WORKERS)]
    added: list[int] = []
    with ThreadPoolExecutor(WORKERS) as pool:
        workers = pool.map(work, clients)
        try:
            wait_for("each worker's first run", lambda: len(runs) >= WORKERS)
            for _ in range(JOBS):
                added.append(db.run(lambda tx: tx.append("jobs", "job")).number)
                wait_for("the job to be done", lambda: len(done) >= len(added), interval=0.002)
        finally:
            for client in clients:
                client.close()
        list(workers)
    assert Counter(done) == Counter(added)
    print(f"{(len(runs) - WORKERS) / JOBS:.2f} runs for each job")
