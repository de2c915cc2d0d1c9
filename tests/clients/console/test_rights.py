"""Every route of the JSON API against every kind of caller."""

import json
from contextlib import closing

import pytest

from console.accounts import AccountsCluster
from console.web import Reply, Web, web_of
from harness.wait import wait_for
from tls.secure import DENIED

# What each route needs: nothing, an existing user, or a right.
ROUTES = {
    (method, f"/api/v1/{path}"): need
    for need, method, paths in [
        ("nothing", "GET", "openapi.json session"),
        ("nothing", "POST", "login logout"),
        ("user", "GET", "keys keys/value txns/{ts}"),
        ("monitor", "GET", "status nodes ranges ranges/{id} ranges/{id}/log explain heatmap series events txns config"),
        ("monitor", "GET", "namespaces load"),
        ("hold", "GET", "feeds backups"),
        ("operate", "POST", "nodes/{id}/drain ranges/{id}/transfer-leader"),
        ("admin", "GET", "users"),
        ("admin", "POST", "config"),
    ]
    for path in paths.split()
}
CALLERS = {
    "stranger": "",
    "tenant": "user",
    "monitor": "user monitor",
    "hold": "user hold",
    "operate": "user monitor operate",
    "admin": "user monitor hold operate admin",
    "root": "user monitor hold operate admin",
}


def refusals(web: Web) -> dict[tuple[str, str], tuple[int, str]]:
    """Call every route. The parameters are invalid, so an admitted call reads no key and changes nothing."""
    cookie = {"Cookie": web.cookie}

    def call(method: str, path: str) -> Reply:
        url = path.format(id="x", ts="x") + "?limit=x"
        headers = {"Cookie": ""} if path.endswith("/logout") else cookie
        return web.get(url, headers) if method == "GET" else web.post(url, None, headers)

    replies = {route: call(*route) for route in ROUTES}
    return {route: reply.error for route, reply in replies.items() if reply.status not in (200, 400, 503)}


def test_every_described_route_has_a_sample(secure: AccountsCluster) -> None:
    paths = web_of(secure).json("/api/v1/openapi.json")["paths"]
    described = {(method.upper(), path) for path in paths for method in paths[path] if "/demo" not in path}
    assert described == set(ROUTES)


def test_a_client_without_credentials_reaches_only_the_open_routes(secure: AccountsCluster) -> None:
    expected = {route: (401, "CW-CONSOLE-LOGIN-REQUIRED") for route, need in ROUTES.items() if need != "nothing"}
    assert refusals(web_of(secure)) == expected
    assert refusals(Web(f"http://{secure.http_address(1)}")) == expected


@pytest.mark.parametrize("user", CALLERS)
def test_every_route_needs_its_right(secure: AccountsCluster, user: str) -> None:
    has = {"nothing", *CALLERS[user].split()}
    expected = {route: (403, DENIED) for route, need in ROUTES.items() if need not in has}
    assert refusals(web_of(secure, user=user)) == expected
    if "user" in has:
        browser = web_of(secure)
        browser.log_in(secure.link(user))
        assert refusals(browser) == expected


def test_a_change_is_audited_under_the_user_of_the_session(secure: AccountsCluster) -> None:
    secure.add_account("otto", "operate")
    web = web_of(secure)
    web.log_in(secure.link("otto"))
    assert web.post("/api/v1/nodes/1/drain", {"undo": True}).status == 200

    def outcomes() -> list[str]:
        lines = map(json.loads, (secure.directory / "node1/audit.log").read_text().split("\n")[:-1])
        return [line["outcome"] for line in lines if line["user"] == "otto" and line["call"].endswith("/Drain")]

    wait_for("the audit lines", lambda: outcomes() == ["started", "finished"])


def test_an_idle_scraper_does_not_use_up_the_connection_quota(secure: AccountsCluster) -> None:
    secure.add_account("scraper", "monitor")
    secure.ask("user", "quota", "scraper", "--connections", "1")
    web = web_of(secure, user="scraper")
    with closing(web.connect()) as first:
        first.request("GET", "/metrics")
        response = first.getresponse()
        response.read()
        assert (response.status, response.will_close) == (200, True)
        wait_for("a second scrape", lambda: web.get("/metrics").status == 200)
