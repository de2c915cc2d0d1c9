"""The JSON gateway and the health routes, beside those of two versions of etcd."""

import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple

import pytest
import websocket

from harness.etcd import DEBIAN_ETCD, Endpoints, Etcdctl, Gateway, encode, running_etcd, running_etcd_cluster
from harness.wait import PATIENCE, wait_for

ORIGIN = "https://app.example"
# Ways to read the key `a`. At least one version of etcd accepts each.
RANGES = [
    r'{"key": "Y\r\nQ==\n"}',
    '{"key": "YQ"}',
    '{"key": [97]}',
    '{"key": "Yg==", "key": "YQ=="}',
    '{"key": "YQ=="}} and more',
    '{"key": "YQ=="}{"key": "Yg=="}',
    '{"key": "YQ==", "rangeEnd": "eg==", "limit": "1e0", "sort_order": 1.0}',
    '{"key": "YQ==", "range_end": "eg==", "limit": " 1", "revision": "null"}',
    '{"key": "YQ==", "range_end": null, "limit": 1.0, "sort_target": "unknown", "unknown": [{}]}',
]
ACCEPTED = [
    *(("kv/range", body) for body in RANGES),
    ("kv/txn", r'{"success": [{"requestRange": {"key": "YQ==\n"}}]}'),
    ("lease/leases", "null"),
    ("lease/leases", ""),
    ("lease/keepalive", ""),
]
REFUSED = ['{"key": [256]}', '{"key": "YQ==", "limit": "1.5"}', '{"key": "YQ==", "limit": ""}', "[]", "nil", '{"key"']


class Servers(NamedTuple):
    ours: Endpoints
    current: Endpoints
    old: Endpoints


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with (
        running_etcd_cluster(tmp_path_factory.mktemp("node"), flags=["--etcd-cors", ORIGIN], stores=[1]) as node,
        running_etcd(tmp_path_factory.mktemp("current")) as current,
        running_etcd(tmp_path_factory.mktemp("old"), binary=DEBIAN_ETCD) as old,
    ):
        started = Servers(node.etcd(), current, old)
        for server in started:
            for key in "ab":
                Gateway(server).put(key, key)
        yield started


def without_headers(text: str | bytes) -> Any:
    return json.loads(text or "null", object_hook=lambda fields: fields | {"header": None})


def post(server: Endpoints, route: str, body: str) -> tuple[int, Any]:
    status, text = Gateway(server).fetch("POST", f"/v3/{route}", body.encode())
    return status, without_headers(text)


def connect(server: Endpoints, route: str, **options: Any) -> closing[websocket.WebSocket]:
    return closing(websocket.create_connection(f"ws://{server.addresses[0]}/v3/{route}", PATIENCE, **options))


def test_it_accepts_what_either_etcd_accepts(servers: Servers) -> None:
    for route, body in ACCEPTED:
        ours, *theirs = (post(server, route, body) for server in servers)
        assert ours[0] == 200, (body, ours)
        assert ours in theirs, body
    for body in REFUSED:
        assert [post(server, "kv/range", body)[0] for server in servers] == [400] * 3, body
    assert post(servers.ours, "/kv/range", RANGES[0]) == post(servers.ours, "kv/range", RANGES[0])


def test_the_health_checks_are_those_of_etcd(servers: Servers) -> None:
    checks = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"]
    paths = ["/livez?verbose", "/livez/serializable_read", "/readyz", "/readyz?verbose&exclude=non_learner"]
    for path in paths + [f"/readyz/{check}?verbose" for check in checks]:
        for method in ["GET", "POST", "OPTIONS"]:
            answers = [Gateway(server).fetch(method, path) for server in servers[:2]]
            ours, theirs = ((status, sorted(text.splitlines())) for status, text in answers)
            assert ours == theirs, (method, path)


def test_websockets_carry_the_same_messages(servers: Servers) -> None:
    def converse(server: Endpoints) -> list[Any]:
        with connect(server, "watch") as watch:
            watch.send(json.dumps({"create_request": {"key": encode("~")}}))
            messages = [watch.recv()]
            Gateway(server).put("~", "new")
            messages.append(watch.recv())
            watch.send('{"cancel_request": {}}')
            return [without_headers(message) for message in [*messages, watch.recv()]]

    assert converse(servers.ours) == converse(servers.current)
    with connect(servers.ours, "kv/range") as call:
        call.send(RANGES[1])
        assert without_headers(call.recv()) == post(servers.current, "kv/range", RANGES[1])[1]


def test_closing_a_websocket_ends_its_watch(servers: Servers) -> None:
    def has_watchers(count: int) -> bool:
        return b"etcd_debugging_mvcc_watcher_total %d\n" % count in Gateway(servers.ours).fetch("GET", "/metrics")[1]

    with connect(servers.ours, "watch") as watch:
        watch.send(json.dumps({"create_request": {"key": encode("a")}}))
        wait_for("the watcher", lambda: has_watchers(1))
    wait_for("the watcher to end", lambda: has_watchers(0))


def test_only_listed_web_pages_are_served(servers: Servers) -> None:
    for origin, expected in [(ORIGIN, (200, ORIGIN)), (f"{ORIGIN}.other", (403, None))]:
        with closing(Gateway(servers.ours).connect()) as connection:
            connection.request("POST", "/v3/kv/range", RANGES[1], {"Origin": origin})
            response = connection.getresponse()
            assert (response.status, response.getheader("Access-Control-Allow-Origin")) == expected
    with pytest.raises(websocket.WebSocketBadStatusException, match="403"):
        connect(servers.ours, "watch", origin="https://other.example")


def test_a_websocket_needs_a_token_like_any_call(servers: Servers) -> None:
    for command in ["user add root:secret", "user grant-role root root", "auth enable"]:
        Etcdctl(servers.ours)(*command.split())
    token = Gateway(servers.ours).call("auth/authenticate", name="root", password="secret")["token"]
    ways: list[dict[str, Any]] = [{}, {"subprotocols": ["Bearer", token]}, {"cookie": f"a=b; token={token}"}]
    for options in ways:
        with connect(servers.ours, "kv/range", **options) as call:
            call.send(RANGES[1])
            assert ("kvs" in json.loads(call.recv())) == bool(options)
    Etcdctl(servers.ours, "--user=root:secret")("auth", "disable")
