"""The HTTP port's limits, and the checks that every request to the console passes."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from console.web import POST_HEADERS, Web, web_of
from harness.cluster import Cluster, CommandFailed
from harness.wait import wait_for

SESSION, LOGIN, LOGOUT = "/api/v1/session", "/api/v1/login", "/api/v1/logout"
CROSS_SITE = (403, "CW-CONSOLE-CROSS-SITE")
BROWSER = {"Sec-Fetch-Dest": "document"}


@pytest.fixture
def web(plain: Cluster) -> Web:
    return web_of(plain)


@contextmanager
def fresh_node(directory: Path, *flags: str) -> Iterator[Cluster]:
    """One node that is not initialised."""
    cluster = Cluster(directory, stores=[1])
    cluster.start(1, flags=flags)
    with cluster.nodes[1] as node:
        wait_for("the node to start", lambda: "gRPC on" in node.output())
        yield cluster


@pytest.mark.parametrize("path", ["/ui", "/ui/app.js", SESSION, "/api/v1/absent"])
def test_responses_have_the_security_headers(web: Web, path: str) -> None:
    headers = web.get(path).headers
    assert headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'self';")
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Cache-Control"] == ("no-cache" if path.startswith("/ui") else "no-store")
    assert "Access-Control-Allow-Origin" not in headers


def test_an_unchanged_file_is_not_sent_again(web: Web) -> None:
    cached = {"If-None-Match": web.get("/ui").headers["ETag"]}
    assert [web.get(path, cached).status for path in ("/ui", "/ui/app.js")] == [304, 200]


def test_only_browsers_are_redirected(web: Web) -> None:
    assert web.get("/", BROWSER).headers["Location"] == "/ui"
    assert web.get("/", {"Accept": "text/html,application/xhtml+xml"}).headers["Location"] == "/ui"
    assert web.get("/", {"Accept": "text/html, */*"}).json()["service"] == "cribwork"


def test_a_foreign_host_reaches_only_health_and_metrics(web: Web) -> None:
    foreign = {"Host": "other.test"}
    for path in ("/ui", SESSION, "/api/v1/status"):
        assert web.get(path, foreign).error == (403, "CW-CONSOLE-HOST")
    assert [web.get(path, foreign).status for path in ("/health", "/metrics")] == [200, 200]


def test_cross_site_requests_are_refused(web: Web) -> None:
    for headers in ({"Origin": "http://other.test"}, {"Origin": "null"}, {"Sec-Fetch-Site": "same-site"}):
        assert web.get("/api/v1/status", headers).error == CROSS_SITE
        assert web.post(LOGOUT, {}, headers).error == CROSS_SITE
    assert web.request("POST", LOGOUT, b"{}", {"Content-Type": "application/json"}).error == CROSS_SITE
    assert web.post(LOGOUT, {}, {"Origin": web.origin, "Sec-Fetch-Site": "same-origin"}).status == 200
    assert web.get("/ui", {"Sec-Fetch-Site": "cross-site", **BROWSER}).status == 200


def test_bad_requests_get_json_errors(web: Web) -> None:
    for path in ("/api/v1/absent", "/api/v1/demo", "/ui/../Cargo.toml"):
        assert web.get(path).error == (404, "CW-CONSOLE-NOT-FOUND")
    wrong = web.request("DELETE", "/api/v1/config")
    assert (wrong.error, wrong.headers["Allow"]) == ((405, "CW-CONSOLE-METHOD"), "GET, POST")
    assert web.post(LOGIN, {}, {"Content-Type": "text/plain"}).error == (415, "CW-CONSOLE-MEDIA-TYPE")
    assert web.post(LOGIN, {"token": "x" * 2**22}).error == (413, "CW-CONSOLE-TOO-LARGE")
    assert web.get(f"{SESSION}?{'x' * 40_000}").error == (431, "CW-CONSOLE-TOO-LARGE")
    for body in (b"", b"{", b"{}", b"\xff", b"[" * 9000, b'{"token":1}', b'{"user":"a"}', b'{"x":"y"}'):
        assert web.request("POST", LOGIN, body, POST_HEADERS).error == (400, "CW-CONSOLE-INVALID")


def test_without_auth_there_are_no_changes_or_keys(web: Web) -> None:
    session = web.json(SESSION)
    assert [name for name, value in session.items() if name.startswith("may_") and value] == ["may_hold", "may_monitor"]
    for reply in (web.get("/api/v1/keys"), web.post("/api/v1/nodes/1/drain", {"undo": True})):
        assert reply.error == (403, "CW-CONSOLE-NEEDS-AUTH")


def test_limits_apply_to_each_request_of_a_connection(web: Web) -> None:
    with closing(web.connect()) as connection:
        connection.connect()
        first = connection.sock
        for size, status in [(10_000, 200)] * 20 + [(2**20, 431)]:
            assert connection.sock is first
            connection.request("GET", "/api/v1/session", headers={"X-Padding": "x" * size})
            response = connection.getresponse()
            response.read()
            assert response.status == status


def test_idle_connections_do_not_keep_health_checks_out(web: Web) -> None:
    with ExitStack() as idle:
        # The port keeps 256.
        for _ in range(300):
            connection = idle.enter_context(closing(web.connect()))
            connection.request("GET", "/api/v1/session")
            assert not connection.getresponse().will_close
        assert web.json("/health") == {"status": "ok"}


def test_probes_and_scrapes_end_their_connection(web: Web) -> None:
    for path in ("/", "/health", "/ready", "/metrics"):
        with closing(web.connect()) as connection:
            connection.request("GET", path)
            assert connection.getresponse().will_close


def test_a_node_serves_the_console_before_init(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("[console]\nhosts = ['ui.test']\n")
    with fresh_node(tmp_path, "--config", str(tmp_path / "node.toml")) as cluster:
        web = web_of(cluster)
        url = f"{web.origin}/ui"
        assert f"console on {url}" in cluster.nodes[1].output()
        assert cluster.ask("console") == dict(url=url, user="anonymous", expires_in_seconds=None, loopback_only=True)
        assert web.get("/ui", {"Host": "ui.test:8080"}).status == 200
        assert web.get("/ready?caught-up").status == 503


def test_the_console_can_be_turned_off(tmp_path: Path) -> None:
    with fresh_node(tmp_path, "--console", "off") as cluster:
        web = web_of(cluster)
        assert {web.get(path).error for path in ("/ui", SESSION)} == {(404, "CW-CONSOLE-OFF")}
        assert web.get("/", BROWSER).status == 200
        with pytest.raises(CommandFailed, match="CW-CONSOLE-OFF"):
            cluster.ask("console")
