"""The rules of docs/contributing/design/clients.md. Every scenario runs with each client."""

import os
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Event

import pytest
from cribwork import Client
from cribwork.coordinator_pb2 import CommitResponse, ReadResponse
from cribwork.feed_pb2 import FollowResponse

from gateway.drivers import Driven, Stage, with_each_client
from gateway.proxy import LOSE_REQUEST, LOSE_RESPONSE, Call, Fail, withhold_response
from gateway.relay import Relay
from harness.cluster import Cluster
from harness.markdown import REPOSITORY
from harness.ports import free_address
from harness.process import Process, installed
from harness.wait import wait_for

# These are the clients' own times, in seconds.
PROBE, UNCHECKED, IDLE = 3.0, 1.0, 30.0
# A caller who waits for less than one attempt, but long enough for a node on a busy machine.
IMPATIENT = 1.5
BUSY = Fail("RESOURCE_EXHAUSTED", "CW-SERVER-BUSY")
DENIED = Fail("PERMISSION_DENIED", "CW-AUTH-DENIED")
NGINX = """\
daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {{}}
http {{
    access_log off;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server {{ listen {address} http2; location / {{ {action}; }} }}
}}
"""

Scenario = Callable[[Stage], None]
SCENARIOS: dict[str, Scenario] = {}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def stored(stage: Stage) -> int:
    with Client(stage.node) as db:
        return db.snapshot().get_int(stage.key)


def wait_until_calls_succeed(client: Driven, **patience: float) -> None:
    """A client that takes turns with two endpoints has left the bad one if several calls in a row succeed."""
    wait_for("four calls in a row", lambda: all(client("get", **patience).kind == "ok" for _ in range(4)), timeout=60)


def wait_until_idle(relay: Relay, seconds: float) -> None:
    wait_for("the connection to be idle", lambda: time.monotonic() - relay.used_at > 1.2 * seconds)


def nginx(stage: Stage, action: str) -> str:
    address = free_address()
    (config := stage.directory / "nginx.conf").write_text(NGINX.format(address=address, action=action))
    command: list[str | Path] = [installed("nginx/usr/sbin/nginx"), "-e", "stderr", "-p", stage.directory, "-c", config]
    stage.stack.enter_context(Process(command, stage.directory / "nginx.log")).wait_until_listening(address)
    return address


def silent(call: Call) -> Iterator[bytes]:
    call.wait_until_abandoned()
    return iter(())


@scenario
def a_cancelled_call_leaves_a_frozen_node(stage: Stage) -> None:
    relays = [stage.relay(), stage.relay()]
    client = stage.client(*(relay.address for relay in relays))
    wait_until_calls_succeed(client)
    max(relays, key=lambda relay: relay.used_at).is_open.clear()
    wait_until_calls_succeed(client, cancel=IMPATIENT)


@scenario
def a_short_deadline_leaves_a_frozen_node_behind_a_balancer(stage: Stage) -> None:
    client = stage.client((balancer := stage.relay()).address)
    client.succeeds("get")
    balancer.forget()
    assert client("get", deadline=IMPATIENT).kind == "timeout"
    wait_until_calls_succeed(client, deadline=IMPATIENT)


@scenario
def a_cancelled_call_leaves_a_node_that_is_cut_off(stage: Stage) -> None:
    """Such a node still answers health checks."""
    client = stage.client((balancer := stage.proxy()).address)
    client.succeeds("get")
    first = balancer.calls("Read")[-1].peer
    balancer.always["Read"] = lambda call: withhold_response(call) if call.peer == first else call.forward()
    assert client("get", cancel=IMPATIENT).kind == "cancelled"
    wait_until_calls_succeed(client, cancel=IMPATIENT)


@scenario
def a_short_deadline_keeps_the_connection(stage: Stage) -> None:
    client = stage.client((link := stage.relay()).address)
    begun = time.monotonic()
    # The first stall delays the handshake, and the second an open connection.
    for _ in range(2):
        link.is_open.clear()
        assert [client("get", deadline=0.1).kind for _ in range(3)] == ["timeout"] * 3
        link.is_open.set()
        client.succeeds("get")
    assert link.connections <= 1 + (time.monotonic() - begun) // PROBE


@scenario
def a_write_passes_dead_and_silent_endpoints(stage: Stage) -> None:
    (frozen := stage.relay()).is_open.clear()
    for endpoint in (free_address(), frozen.address):
        result = stage.client(endpoint)("add", deadline=0.5)
        assert (result.kind, endpoint in result.message) == ("timeout", True), result
    assert stage.client(free_address(), frozen.address, stage.node).succeeds("add") == 1


@scenario
def a_write_passes_a_node_that_has_just_stopped(stage: Stage) -> None:
    nodes = [stage.proxy() for _ in range(3)]
    client = stage.client(*(node.address for node in nodes))
    for count in (1, 2):
        assert client.succeeds("add") == count
        nodes.remove(used := next(node for node in nodes if node.calls("Apply")))
        used.stop_as_planned()
    assert client.succeeds("add") == 3


@scenario
def a_write_notices_a_forgotten_connection(stage: Stage) -> None:
    client = stage.client((balancer := stage.relay()).address)
    client.succeeds("add")
    for count, resets in [(2, True), (3, False)]:
        wait_until_idle(balancer, UNCHECKED)
        balancer.forget(resets=resets)
        assert client.succeeds("add") == count


@scenario
def a_connection_that_was_long_idle_is_replaced(stage: Stage) -> None:
    client = stage.client((balancer := stage.relay()).address)
    client.succeeds("get")
    wait_until_idle(balancer, IDLE)
    balancer.forget()
    client.succeeds("get", deadline=0.9 * PROBE)


@scenario
def every_address_of_a_name_is_tried(stage: Stage) -> None:
    port = free_address().split(":")[1]
    hosts = [f"127.0.0.{number}" for number in range(2, 7)]
    # One address refuses connections, three stay silent, and the last works.
    *frozen, _ = (stage.relay(address=f"{host}:{port}") for host in hosts[1:])
    for relay in frozen:
        relay.is_open.clear()
    assert stage.client(f"nodes.test:{port}", addresses=hosts).succeeds("add") == 1


@scenario
def a_lost_commit_is_repeated_and_applied_once(stage: Stage) -> None:
    client = stage.client((proxy := stage.proxy()).address)
    proxy.next["Commit"] += [LOSE_REQUEST, LOSE_RESPONSE, BUSY]
    client.succeeds("increment")
    first, second, *_ = commits = proxy.calls("Commit")
    assert ({call.request for call in commits}, first.peer != second.peer) == ({first.request}, True)
    assert stored(stage) == 1


@scenario
def a_lost_write_without_a_receipt_is_unknown(stage: Stage) -> None:
    client = stage.client((proxy := stage.proxy()).address)
    proxy.next["Apply"] += [BUSY, Fail("UNAVAILABLE", "CW-SERVER-SHUTDOWN"), LOSE_RESPONSE]
    assert (client("add").kind, len(proxy.calls("Apply")), stored(stage)) == ("unknown", 3, 1)


@scenario
def a_refusal_after_a_loss_is_unknown(stage: Stage) -> None:
    client = stage.client((proxy := stage.proxy()).address)
    proxy.next["Commit"] += [DENIED, LOSE_RESPONSE, DENIED]
    assert [client("increment").kind for _ in range(2)] == ["denied", "unknown"]


@scenario
def a_busy_node_is_left_after_a_second(stage: Stage) -> None:
    client = stage.client((balancer := stage.proxy()).address)
    client.succeeds("get")
    first = balancer.calls("Read")[-1].peer
    balancer.always["Read"] = lambda call: BUSY(call) if call.peer == first else call.forward()
    client.succeeds("get")


@scenario
def a_request_that_is_too_large_for_nginx_is_invalid(stage: Stage) -> None:
    client = stage.client(nginx(stage, f"grpc_pass grpc://{stage.node}"))
    result = client("increment", size=32)
    assert (result.kind, "413" in result.message) == ("invalid", True), result
    client.succeeds("increment", size=1)
    assert stored(stage) == 1


@scenario
def the_status_of_a_proxy_decides(stage: Stage) -> None:
    # A 429 is repeated until the deadline, which may fall into an attempt.
    kinds = {302: "error", 401: "denied", 404: "unsupported", 429: "timeout or unknown", 502: "unknown"}
    for status, kind in kinds.items():
        action = f"if ($uri !~ Health) {{ return {status}; }} grpc_pass grpc://{stage.node}"
        result = stage.client(nginx(stage, action))("add", deadline=2 * IMPATIENT if status == 429 else None)
        assert result.kind in kind.split(" or "), (status, result)
        assert status != 429 or "last failure: 127.0.0.1" in result.message, result
    proxy = stage.proxy()
    proxy.always["Apply"] = Fail("UNAUTHENTICATED")
    assert stage.client(proxy.address)("add").kind == "denied"


@scenario
def a_transaction_has_one_clock(stage: Stage) -> None:
    def slow(call: Call) -> Iterator[bytes]:
        time.sleep(0.2)
        return call.forward()

    client = stage.client((proxy := stage.proxy()).address, timeout=1)
    proxy.always["Read"] = slow
    assert (client("read and put", size=10).kind, proxy.calls("Commit")) == ("timeout", [])


@scenario
def a_timeout_names_the_key_that_conflicted(stage: Stage) -> None:
    def conflict(_: Call) -> Iterator[bytes]:
        proxy.always["Read"] = silent
        yield CommitResponse(conflict={"key": b"contended"}).SerializeToString()

    client = stage.client((proxy := stage.proxy()).address)
    client.succeeds("get")
    proxy.always["Read"] = lambda _: iter([ReadResponse(read_ts=1, keys=[{}]).SerializeToString()])
    proxy.always["Commit"] = conflict
    # No call reaches the node, so the time ends in the first attempt of the second run's read.
    result = client("increment", deadline=0.9 * PROBE)
    assert (result.kind, bool(re.search("contended.*CW-CLIENT-CONFLICT", result.message))) == ("timeout", True), result


@scenario
def a_feed_times_out_and_names_its_obstacle(stage: Stage) -> None:
    ends = Event()

    def fall_silent(call: Call) -> Iterator[bytes]:
        yield next(call.forward())
        ends.wait()
        BUSY(call)

    stage.stack.callback(ends.set)
    client = stage.client((proxy := stage.proxy()).address, timeout=IMPATIENT)
    proxy.always["Follow"] = fall_silent
    wait_for("the feed to open", lambda: client("follow").kind == "ok")
    result = client("next")
    assert (result.kind, proxy.address in result.message) == ("timeout", True), result
    proxy.always["Follow"] = BUSY
    ends.set()
    wait_for("the timeout to name the refusal", lambda: "CW-SERVER-BUSY" in client("next").message, timeout=60)
    del proxy.always["Follow"]
    wait_for("the feed to go on", lambda: client("next").kind == "ok")


@scenario
def a_feed_does_not_go_on_in_a_clone(stage: Stage) -> None:
    def original(call: Call) -> Iterator[bytes]:
        """The node is the clone of this cluster, which differs from it only in the id of its history."""
        for response in map(FollowResponse.FromString, call.forward()):
            response.history_id ^= 1
            yield response.SerializeToString()

    def original_that_stops(call: Call) -> Iterator[bytes]:
        yield next(original(call))
        call.fail("UNAVAILABLE")

    client = stage.client((proxy := stage.proxy()).address)
    for source, kind in [(Call.forward, "ok"), (original, "history destroyed")]:
        for is_after_change in (False, True):
            proxy.always["Follow"] = source
            client.succeeds("follow")
            if is_after_change:
                client.succeeds("add")
                wait_for("the change", lambda: client.succeeds("next"))
            del proxy.always["Follow"]
            client.succeeds("resume")
            assert client("next").kind == kind, is_after_change
    proxy.next["Follow"].append(original_that_stops)
    client.succeeds("follow")
    assert client("next").kind == "history destroyed"


@scenario
def an_error_that_quotes_a_long_key_arrives(stage: Stage) -> None:
    key = stage.key + "ü" * 3000
    with Client(stage.node) as db:
        db.run(lambda tx: tx.put(key, "text"))
    assert stage.client(stage.node)("add", key=key).kind == "not integer"


def web_proxy(stage: Stage, status: int) -> tuple[Relay, dict[str, str]]:
    (proxy := stage.relay()).tunnel_status = status
    return proxy, {"https_proxy": f"http://user:secret@{proxy.address}", "no_proxy": "", "NO_PROXY": ""}


@scenario
def loopback_never_uses_a_web_proxy(stage: Stage) -> None:
    proxy, variables = web_proxy(stage, 403)
    for host in ("127.0.0.1", "localhost"):
        stage.client(stage.node.replace("127.0.0.1", host), variables=variables).succeeds("add")
    assert proxy.connections == 0


@scenario
def a_web_proxy_is_used_and_named_unless_it_is_turned_off(stage: Stage) -> None:
    name = stage.node.replace("127.0.0.1", "nodes.test")
    proxy, variables = web_proxy(stage, 403)
    stage.client(name, variables=variables, addresses=["127.0.0.1"], no_proxy=True).succeeds("add")
    stage.client(name, variables=variables | {"no_proxy": ".test"}, addresses=["127.0.0.1"]).succeeds("add")
    assert proxy.connections == 0
    result = stage.client(name, variables=variables, addresses=["127.0.0.1"])("add")
    assert (result.kind, "secret" in result.message) == ("denied", False), result
    assert re.search(f"{proxy.address}, which https_proxy names.*403", result.message, re.IGNORECASE), result
    # Only the proxy knows where the name leads.
    proxy.tunnel_status = 200
    assert stage.client(name, variables=variables, addresses=["127.0.0.9"]).succeeds("add") == 3


@scenario
def closing_a_client_ends_its_feeds(stage: Stage) -> None:
    def forward(call: Call) -> Iterator[bytes]:
        call.on_end(has_ended.set)
        return call.forward()

    has_ended = Event()
    client = stage.client((proxy := stage.proxy()).address)
    proxy.always["Follow"] = forward
    client.succeeds("follow")
    client.succeeds("close")
    wait_for("the stream to end", has_ended.is_set)
    assert [client(call).kind for call in ("next", "get", "follow")] == ["closed"] * 3


@scenario
def a_repeated_apply_has_the_first_result(stage: Stage) -> None:
    client = stage.client((proxy := stage.proxy()).address)
    receipt = f"{stage.key}/receipt"
    proxy.next["Apply"].append(LOSE_RESPONSE)
    assert [client.succeeds("add", receipt=it) for it in (receipt, None, receipt)] == [1, 2, 1]
    proxy.always["Read"] = Fail("FAILED_PRECONDITION", "CW-TXN-TOO-OLD")
    result = client("add", receipt=receipt)
    assert (result.kind, "has made the changes" in result.message) == ("error", True), result


@scenario
def a_condition_takes_the_result_of_a_read(stage: Stage) -> None:
    with Client(stage.node) as db:
        db.run(lambda tx: tx.put(f"{stage.key}/empty", ""))
    client = stage.client(stage.node)
    for key in (f"{stage.key}/absent", f"{stage.key}/empty"):
        client.succeeds("swap", key=key)


NIGHTLY_ONLY = [] if os.environ.get("NIGHTLY") else [a_connection_that_was_long_idle_is_replaced.__name__]


@pytest.mark.parametrize("name", [name for name in SCENARIOS if name not in NIGHTLY_ONLY])
def test_with_each_client(name: str, shared: Cluster, tmp_path: Path) -> None:
    with_each_client(SCENARIOS[name], shared, tmp_path)


def test_the_rules_name_exactly_these_scenarios() -> None:
    page = (REPOSITORY / "docs/contributing/design/clients.md").read_text()
    table = page.partition("## Failures")[2].partition("\n## ")[0]
    assert set(re.findall(r"`([a-z]+(?:_[a-z]+){3,})`", table)) == set(SCENARIOS)
