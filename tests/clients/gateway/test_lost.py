"""Lost requests, lost responses and refusals, which a proxy injects in front of a real node."""

import time
from collections.abc import Iterator

import cribwork
import pytest
from cribwork import Client, OneShot, Transaction
from cribwork.coordinator_pb2 import ReadResponse

from gateway.proxy import LOSE_REQUEST, LOSE_RESPONSE, Call, Fail, Handler, Proxy, withhold_response
from harness.cluster import Cluster
from harness.ports import free_address

TOO_OLD = Fail("FAILED_PRECONDITION", "CW-TXN-TOO-OLD")
DENIED = Fail("PERMISSION_DENIED", "CW-AUTH-DENIED")
REFUSALS = [
    Fail("UNAVAILABLE", "CW-SERVER-SHUTDOWN"),
    Fail("ABORTED", "CW-CLIENT-LOCKED"),
    Fail("DEADLINE_EXCEEDED", "CW-SERVER-TIMEOUT"),
    Fail("RESOURCE_EXHAUSTED", "CW-SERVER-BUSY"),
]
LOSSES: dict[str, Handler] = {
    "request": LOSE_REQUEST,
    "response": LOSE_RESPONSE,
    "unknown": Fail("UNKNOWN", "CW-CLIENT-UNKNOWN", delivered=True),
    "status without a code": Fail("INVALID_ARGUMENT", delivered=True),
    "silence": withhold_response,
}


def increment(tx: Transaction, key: bytes) -> None:
    tx.put(key, tx.get_int(key) + 1)


@pytest.mark.parametrize("loss", LOSSES)
def test_a_lost_commit_is_sent_again_on_a_new_connection(proxied: Client, proxy: Proxy, p: bytes, loss: str) -> None:
    proxy.next["Commit"].append(LOSSES[loss])
    proxied.run(increment, p)
    first, *repeats = proxy.calls("Commit")
    assert {call.request for call in repeats} == {first.request}
    assert first.peer != repeats[0].peer
    assert proxied.snapshot().get_int(p) == 1


def test_a_span_that_is_partly_deleted_has_an_unknown_outcome(
    db: Client, proxied: Client, proxy: Proxy, p: bytes
) -> None:
    db.run(lambda tx: [tx.put((p, number), "") for number in range(10_000)])
    db.put((p, 10_000), "")
    proxy.next["Commit"] += [DENIED, Call.forward, DENIED]
    with pytest.raises(cribwork.Denied):
        proxied.delete_span((p,))
    with pytest.raises(cribwork.OutcomeUnknown, match="10000 keys were deleted"):
        proxied.delete_span((p,))
    assert proxied.delete_span((p,)) == 1


def test_a_repeat_is_recognised_after_its_keys_have_changed(
    db: Client, proxied: Client, proxy: Proxy, p: bytes
) -> None:
    def overtake(call: Call) -> Iterator[bytes]:
        db.run(increment, p)
        return call.forward()

    proxy.next["Commit"] += [LOSE_RESPONSE, overtake]
    proxied.run(increment, p)
    assert db.snapshot().get_int(p) == 2
    # This time the first request has not arrived, so the repeat conflicts and the function runs again.
    proxy.next["Commit"] += [LOSE_REQUEST, overtake]
    proxied.run(increment, p)
    assert db.snapshot().get_int(p) == 4


@pytest.mark.parametrize("refusal", [TOO_OLD, DENIED], ids=lambda it: it.code)
def test_a_refusal_after_a_loss_is_no_outcome(proxied: Client, proxy: Proxy, p: bytes, refusal: Fail) -> None:
    proxy.next["Commit"] += [LOSE_RESPONSE, refusal]
    with pytest.raises(cribwork.OutcomeUnknown):
        proxied.run(increment, p)
    assert proxied.snapshot().get_int(p) == 1


@pytest.mark.parametrize("method", ["Read", "Commit"])
def test_a_transaction_that_is_too_old_runs_again(proxied: Client, proxy: Proxy, p: bytes, method: str) -> None:
    proxy.next[method] += [*REFUSALS, TOO_OLD]
    runs: list[Transaction] = []

    def function(tx: Transaction) -> None:
        runs.append(tx)
        increment(tx, p)

    proxied.run(function)
    assert (len(runs), proxied.snapshot().get_int(p)) == (2, 1)


def test_the_deadline_says_whether_anything_may_have_changed(proxied: Client, proxy: Proxy, p: bytes) -> None:
    # No call reaches the node, whose speed would otherwise decide in which call the time ends.
    proxy.always["Read"] = lambda _: iter([ReadResponse(read_ts=1, keys=[{"key": p}]).SerializeToString()])
    proxy.always["Commit"] = LOSE_REQUEST
    with pytest.raises(cribwork.OutcomeUnknown, match="within 2 s"):
        proxied.run(increment, p, timeout=2)
    proxy.always["Read"] = REFUSALS[3]
    before, begun = len(proxy.calls("Read")), time.monotonic()
    with pytest.raises(cribwork.DeadlineExceeded, match="CW-SERVER-BUSY"):
        proxied.run(increment, p, timeout=2)
    assert time.monotonic() - begun >= 2
    # The pauses double from at least 5 ms to at least half a second.
    assert 2 <= len(proxy.calls("Read")) - before <= 11


def test_endless_conflicts_end_at_the_deadline(db: Client, p: bytes) -> None:
    def function(tx: Transaction) -> None:
        tx.put(p + b"result", tx.get_int(p))
        db.run(increment, p)

    # The deadline may also fall into a commit, whose outcome is then unknown.
    with pytest.raises((cribwork.DeadlineExceeded, cribwork.OutcomeUnknown), match="within 1 s"):
        db.run(function, timeout=1)
    assert db.snapshot().get(p + b"result") is None


def test_a_one_shot_call_is_repeated_only_if_that_is_safe(proxied: Client, proxy: Proxy, p: bytes) -> None:
    proxy.next["Apply"] += [*REFUSALS, LOSE_RESPONSE]
    with pytest.raises(cribwork.OutcomeUnknown):
        proxied.apply(OneShot().add(p, 1))
    assert len(proxy.calls("Apply")) == len(REFUSALS) + 1
    proxy.next["Apply"].append(LOSE_RESPONSE)
    assert proxied.apply(OneShot(receipt=p + b"first").add(p, 1)).repeated
    proxy.next["Apply"].append(LOSE_RESPONSE)
    with pytest.raises(cribwork.ConditionFailed) as failed:
        proxied.apply(OneShot(receipt=p + b"second").expect(p, 1).add(p, 1))
    assert (failed.value.key, failed.value.found) == (p, None)
    proxy.next["Apply"].append(LOSE_RESPONSE)
    assert int(proxied.apply(OneShot().get(p))[p]) == 2


def test_a_dead_endpoint_loses_no_write(shared: Cluster, db: Client, p: bytes) -> None:
    dead = [free_address() for _ in range(3)]
    for _ in range(8):
        with Client([*dead, shared.addresses[1]]) as client:
            client.apply(OneShot().add(p, 1))
    assert db.snapshot().get_int(p) == 8
    with Client(dead[0], timeout=1) as client, pytest.raises(cribwork.DeadlineExceeded, match=dead[0]):
        client.apply(OneShot().add(p, 1))


def test_an_older_node_gets_no_one_shot_call_for_a_keyspace(proxy: Proxy, p: bytes) -> None:
    proxy.always["Read"] = Fail("UNIMPLEMENTED")
    with Client(proxy.address, keyspace="DEFAULT") as client, pytest.raises(cribwork.Unsupported):
        client.apply(OneShot().add(p, 1))
    assert proxy.methods() == ["Read"]
