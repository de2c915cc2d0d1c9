"""The shop's tests. Run `pytest` in this directory, with `cribwork` on the PATH."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from http.server import ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest
from cribwork import Client, DeadlineExceeded

import shop
from main import Handler

Web = Callable[..., tuple[int, Any]]


@pytest.fixture
def web(cribwork_db: Client) -> Iterator[Web]:
    def request(method: str, path: str, token: str = "") -> tuple[int, Any]:
        with closing(HTTPConnection("127.0.0.1", server.server_port)) as connection:
            connection.request(method, path, headers={"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            return response.status, json.load(response)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, cribwork_db)) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield request
        server.shutdown()


@pytest.fixture
def token(web: Web) -> str:
    return str(web("POST", "/login?user=ada")[1]["token"])


def test_an_order_needs_a_session_and_an_item(web: Web, token: str, cribwork_db: Client) -> None:
    assert web("POST", "/orders?item=tea", "wrong")[0] == 401
    assert web("POST", "/orders", token)[0] == 400
    assert cribwork_db.snapshot().get_state(("session", token)).deadline


def test_concurrent_orders_sell_exactly_the_stock(web: Web, token: str) -> None:
    web("POST", "/stock?item=tea&amount=10")
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda _: web("POST", "/orders?item=tea", token), range(16)))
    assert sorted(body["order"] for status, body in results if status == 201) == list(range(1, 11))
    assert [status for status, _ in results if status != 201] == [409] * 6


def test_a_user_has_a_rate_limit(web: Web, token: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shop, "ORDERS_PER_MINUTE", 2)
    web("POST", "/stock?item=tea&amount=10")
    assert [web("POST", "/orders?item=tea", token)[0] for _ in range(3)] == [201, 201, 429]
    assert web("GET", "/stock") == (200, {"tea": 8})


def test_waiting_workers_ship_each_order_once(web: Web, token: str, cribwork_db: Client) -> None:
    web("POST", "/stock?item=tea&amount=25")
    with ThreadPoolExecutor(4) as pool:
        shipped = pool.map(lambda _: cribwork_db.run(shop.ship, timeout=60), range(25))
        for _ in range(25):
            web("POST", "/orders?item=tea", token)
        assert sorted(shipped) == list(range(1, 26))
    first = web("GET", "/parcels", token)[1]
    second = web("GET", f"/parcels?after={first[-1]['parcel']}", token)[1]
    assert (len(first), [parcel["order"] for parcel in first + second]) == (20, list(range(1, 26)))


def test_the_catalogue_is_cached(web: Web, cribwork_db: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shop, "CATALOGUE_SECONDS", 600)
    web("POST", "/stock?item=tea&amount=1")
    assert web("GET", "/stock")[1] == {"tea": 1}
    web("POST", "/stock?item=tea&amount=1")
    assert web("GET", "/stock")[1] == {"tea": 1}
    cribwork_db.delete(("cache", "catalogue"))
    assert web("GET", "/stock")[1] == {"tea": 2}


def test_a_second_buyer_waits_until_the_lock_expires(cribwork_db: Client) -> None:
    cribwork_db.run(shop.restock, "tea", 1)
    assert cribwork_db.run(shop.low_stock, "first", 600) == ["tea"]
    with pytest.raises(DeadlineExceeded):
        cribwork_db.run(shop.low_stock, "second", 600, timeout=0.5)
    cribwork_db.run(shop.low_stock, "first", 0.5)
    assert cribwork_db.run(shop.low_stock, "second", 600, timeout=60) == ["tea"]
