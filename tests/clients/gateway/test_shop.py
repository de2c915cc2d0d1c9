"""The shop of examples/shop: its own tests, and its processes while nodes and workers are killed."""

import http.client
import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event
from typing import Any

from cribwork import Client, pack

from harness.cluster import Cluster
from harness.markdown import REPOSITORY
from harness.ports import free_address
from harness.process import Process, run
from harness.wait import PATIENCE, wait_for

SHOP = REPOSITORY / "examples/shop"
STOCK = 1_000_000
CUSTOMERS = 3
WORKERS = 3
# So many orders are shipped between two faults.
ORDERS_PER_STEP = 20


def test_its_own_tests_pass(tmp_path: Path) -> None:
    run([sys.executable, "-m", "pytest", "-p", "no:cacheprovider", SHOP], tmp_path / "pytest.log")


def post(address: str, path: str, token: str = "") -> Any:
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request("POST", path, headers={"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        body = json.load(response)
        assert response.status in (200, 201), body
        return body


def keep_ordering(address: str, name: int, stop: Event) -> dict[int, str]:
    """Return the user of each order."""
    orders: dict[int, str] = {}
    while not stop.is_set():
        # Each user stays below the rate limit.
        user = f"user{name}-{len(orders)}"
        token = post(address, f"/login?user={user}")["token"]
        for _ in range(5):
            orders[post(address, "/orders?item=tea", token)["order"]] = user
    return orders


def test_each_order_is_shipped_once_through_killed_nodes_and_workers(cluster: Cluster) -> None:
    # The order's log, the position and the parcels are in three ranges.
    cluster.split(pack(("parcels",)), pack(("rate",)))
    address, stop = free_address(), Event()
    with ExitStack() as stack:

        def start(role: str, *flags: str) -> Process:
            command = [sys.executable, str(SHOP / "main.py"), role, "--endpoints", cluster.endpoints, *flags]
            return stack.enter_context(Process(command, cluster.directory / f"{role}.log"))

        def wait_for_progress() -> None:
            goal = db.snapshot().get_int("shipped") + ORDERS_PER_STEP
            wait_for("more parcels", lambda: any(it.done() for it in customers) or shipped() >= goal)

        def shipped() -> int:
            for worker in workers:
                worker.check_running()
            return db.snapshot().get_int("shipped")

        db = stack.enter_context(Client(cluster.endpoints, timeout=PATIENCE))
        start("web", "--port", address.split(":")[1]).wait_until_listening(address)
        workers = [start("worker") for _ in range(WORKERS)]
        post(address, f"/stock?item=tea&amount={STOCK}")
        pool = stack.enter_context(ThreadPoolExecutor(CUSTOMERS))
        stack.callback(stop.set)
        customers = [pool.submit(keep_ordering, address, name, stop) for name in range(CUSTOMERS)]
        # Each node dies in turn, so every client loses its own, and every range its leader.
        for store in cluster.addresses:
            wait_for_progress()
            cluster.stop(store, signal.SIGKILL)
            workers.pop(0).stop(signal.SIGKILL)
            workers.append(start("worker"))
            wait_for_progress()
            cluster.start(store)
            cluster.wait_until_ready()
        stop.set()
        orders = sorted(order for customer in customers for order in customer.result().items())
        assert [number for number, _ in orders] == list(range(1, len(orders) + 1))
        wait_for("the last parcel", lambda: shipped() == len(orders))

        snapshot = db.snapshot()
        rows = [(user, row) for user in {user for _, user in orders} for row in snapshot.scan(("parcels", user))]
        assert sorted((json.loads(row.value)["order"], user) for user, row in rows) == orders
        assert (snapshot.count(("orders",)), snapshot.get_int(("stock", "tea"))) == (len(orders), STOCK - len(orders))
        print(f"{len(orders)} orders")
