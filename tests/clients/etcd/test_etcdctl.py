"""Debian's etcdctl. The tests share a namespace, so each has keys of its own."""

import signal
from pathlib import Path

import pytest

from harness.cluster import STORES
from harness.etcd import EtcdCluster, Etcdctl
from harness.process import Process
from harness.wait import wait_for


@pytest.fixture
def etcdctl(cluster: EtcdCluster) -> Etcdctl:
    return Etcdctl(cluster.etcd())


def put(etcdctl: Etcdctl, *arguments: str) -> int:
    """Write a key and return the revision."""
    return int(etcdctl.json("put", *arguments)["header"]["revision"])


def keys(etcdctl: Etcdctl, prefix: str, *flags: str) -> list[str]:
    return etcdctl("get", "--prefix", "--keys-only", prefix, *flags).split()


def grant(etcdctl: Etcdctl, seconds: int) -> str:
    return f"{etcdctl.json('lease', 'grant', seconds)['ID']:016x}"


def refusal(etcdctl: Etcdctl, *arguments: str | int | Path, stdin: str = "") -> str:
    """Run a command that must fail, and return its last message."""
    result = etcdctl.attempt(*arguments, stdin=stdin)
    assert result.returncode != 0, result.stdout
    return result.stderr.splitlines()[-1]


def wait_for_lines(process: Process, count: int) -> list[str]:
    def printed() -> bool:
        process.check_running()
        return process.output().count("\n") >= count

    wait_for(f"{count} lines from {process.log.stem}", printed)
    return process.output().splitlines()


def test_keys_are_written_read_and_deleted(etcdctl: Etcdctl) -> None:
    first = put(etcdctl, "kv/b", "old")
    assert [put(etcdctl, "kv/c", "1"), put(etcdctl, "kv/a", "2")] == [first + 1, first + 2]
    assert etcdctl("put", "--prev-kv", "kv/b", "3").split() == ["OK", "kv/b", "old"]
    (pair,) = etcdctl.json("get", "kv/b")["kvs"]
    assert (pair["create_revision"], pair["mod_revision"], pair["version"]) == (first, first + 3, 2)
    assert etcdctl("get", f"--rev={first}", "--prefix", "kv/").split() == ["kv/b", "old"]
    assert etcdctl("get", "--consistency=s", f"--rev={first}", "kv/b").split() == ["kv/b", "old"]
    assert etcdctl("get", "kv/a", "kv/c").split() == ["kv/a", "2", "kv/b", "3"]
    assert keys(etcdctl, "kv/", "--sort-by=VALUE", "--order=DESCEND") == ["kv/b", "kv/a", "kv/c"]
    page = etcdctl.json("get", "--prefix", "--limit=2", "kv/")
    assert (len(page["kvs"]), page["more"], page["count"]) == (2, True, 3)
    assert etcdctl("del", "--prev-kv", "kv/a").split() == ["1", "kv/a", "2"]
    assert etcdctl("del", "--prefix", "kv/").split() == ["2"]
    assert keys(etcdctl, "kv/") == []


def test_a_transaction_takes_one_branch_and_one_revision(etcdctl: Etcdctl) -> None:
    revision = put(etcdctl, "txn/state", "open")
    script = 'value("txn/state") = "open"\ncreate("txn/owner") = "0"\n\n'
    script += "put txn/state taken\nput txn/owner me\n\nget txn/owner\n\n"
    assert etcdctl("txn", stdin=script).split() == ["SUCCESS", "OK", "OK"]
    assert etcdctl("txn", stdin=script).split() == ["FAILURE", "txn/owner", "me"]
    assert [pair["mod_revision"] for pair in etcdctl.json("get", "--prefix", "txn/")["kvs"]] == [revision + 1] * 2


def test_a_watch_on_each_node_replays_and_follows(cluster: EtcdCluster, etcdctl: Etcdctl, tmp_path: Path) -> None:
    for store in STORES:
        key = f"watch/{store}"
        start = put(etcdctl, key, "past")
        command = Etcdctl(cluster.etcd(store)).command("watch", f"--rev={start}", "--prev-kv", "--prefix", "watch/")
        with Process(command, tmp_path / "watch.log") as watch:
            assert wait_for_lines(watch, 3) == ["PUT", key, "past"]
            put(etcdctl, "unwatched", "x")
            put(etcdctl, key, "live")
            etcdctl("del", key)
            assert wait_for_lines(watch, 13)[3:] == ["PUT", key, "past", key, "live", "DELETE", key, "live", key, ""]


def test_a_lease_is_renewed_revoked_or_expires(etcdctl: Etcdctl) -> None:
    lease = grant(etcdctl, 3600)
    put(etcdctl, f"--lease={lease}", "lease/long", "x")
    assert lease in etcdctl("lease", "list").split()
    described = etcdctl("lease", "timetolive", "--keys", lease)
    assert "granted with TTL(3600s)" in described
    assert "attached keys([lease/long])" in described
    assert etcdctl("lease", "keep-alive", "--once", lease) == f"lease {lease} keepalived with TTL(3600)\n"

    short = grant(etcdctl, 2)
    wait_for("the lease to expire", lambda: short not in etcdctl("lease", "list").split(), interval=0.5)
    assert etcdctl("lease", "timetolive", short) == f"lease {short} already expired\n"
    assert keys(etcdctl, "lease/") == ["lease/long"]
    etcdctl("lease", "revoke", lease)
    assert keys(etcdctl, "lease/") == []


@pytest.mark.parametrize("recipe", ["lock", "elect"])
def test_the_second_contender_waits_for_the_first(cluster: EtcdCluster, tmp_path: Path, recipe: str) -> None:
    one, two, observer = (Etcdctl(cluster.etcd(store)) for store in STORES)
    arguments = ("lock", "--ttl=60", "lock") if recipe == "lock" else ("elect", "elect", "proposal")
    with Process(one.command(*arguments), tmp_path / "first.log") as first:
        holder = wait_for_lines(first, 1)[0]
        with Process(two.command(*arguments), tmp_path / "second.log") as second:
            wait_for("the second contender to queue", lambda: len(keys(observer, f"{recipe}/")) == 2)
            queue = keys(observer, f"{recipe}/", "--sort-by=CREATE")
            assert (queue[0], second.output()) == (holder, "")
            first.send(signal.SIGINT)
            first.finish()
            assert wait_for_lines(second, 1)[0] == queue[1]
            assert keys(observer, f"{recipe}/") == [queue[1]]


def test_members_and_their_status(cluster: EtcdCluster, etcdctl: Etcdctl) -> None:
    def members() -> dict[str, int]:
        listed = etcdctl.json("member", "list")["members"]
        return {url: member["ID"] for member in listed for url in member.get("clientURLs", [])}

    # A node lists the port of another once that one has answered.
    urls = set(cluster.etcd().urls.split(","))
    wait_for("all client URLs", lambda: set(members()) == urls)
    revision = put(etcdctl, "status", "x")
    statuses = {each["Endpoint"]: each["Status"] for each in etcdctl.json("endpoint", "status")}
    ids = {url: status["header"]["member_id"] for url, status in statuses.items()}
    wait_for("the ids of the members", lambda: members() == ids)
    for status in statuses.values():
        assert status["leader"] in ids.values()
        assert status["header"]["revision"] >= revision
    assert {each["endpoint"]: each["health"] for each in etcdctl.json("endpoint", "health")} == dict.fromkeys(
        urls, True
    )
    assert len({each["HashKV"]["hash"] for each in etcdctl.json("endpoint", "hashkv", f"--rev={revision}")}) == 1
    assert etcdctl("alarm", "list") == ""
    assert etcdctl("defrag").count("Finished defragmenting") == len(urls)


def test_a_compaction_ends_older_reads_and_watches(etcdctl: Etcdctl) -> None:
    old, new = put(etcdctl, "compact", "old"), put(etcdctl, "compact", "new")
    assert etcdctl("compaction", new) == f"compacted revision {new}\n"
    compacted = "etcdserver: mvcc: required revision has been compacted"
    assert compacted in refusal(etcdctl, "get", f"--rev={old}", "compact")
    assert compacted in refusal(etcdctl, "compaction", new)
    assert compacted in etcdctl.attempt("watch", f"--rev={old}", "compact").stderr
    assert etcdctl("get", f"--rev={new}", "compact").split() == ["compact", "new"]


def test_bad_requests_get_the_errors_of_etcd(etcdctl: Etcdctl) -> None:
    def txn(*operations: str) -> str:
        return refusal(etcdctl, "txn", stdin="\n" + "\n".join(operations) + "\n\n\n")

    before = put(etcdctl, "bad", "x")
    for message, expected in [
        (refusal(etcdctl, "put", "", "x"), "key is not provided"),
        (refusal(etcdctl, "put", "bad", stdin="x" * 1_600_000), "request is too large"),
        (refusal(etcdctl, "put", "--lease=abc", "bad", "x"), "requested lease not found"),
        (refusal(etcdctl, "put", "--ignore-value", "bad/missing"), "key not found"),
        (refusal(etcdctl, "get", f"--rev={before + 1000}", "bad"), "mvcc: required revision is a future revision"),
        (refusal(etcdctl, "lease", "grant", 9_000_000_001), "too large lease TTL"),
        (txn("put bad 1", "put bad 2"), "duplicate key given in txn request"),
        (txn(*(f"put bad/{number} x" for number in range(129))), "too many operations in txn request"),
    ]:
        assert f"etcdserver: {expected}" in message
    assert [pair["mod_revision"] for pair in etcdctl.json("get", "--prefix", "bad")["kvs"]] == [before]


def test_unsupported_commands_name_the_alternative(cluster: EtcdCluster) -> None:
    etcdctl = Etcdctl(cluster.etcd(1))
    assert "cribwork decommission" in refusal(etcdctl, "member", "remove", 3)
    assert "--join" in refusal(etcdctl, "member", "add", "new", f"--peer-urls={cluster.etcd(2).urls}")
    assert len(etcdctl.json("member", "list")["members"]) == len(STORES)
