"""`cribwork tikv import` and `export`, against a stand-in for TiKV and against a second Cribwork cluster."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from harness.cluster import Cluster, CommandFailed, started
from harness.process import Process
from harness.wait import wait_for
from tikv_api.stand_in import SPLIT, StandIn

ROWS = {b"k%04d" % number: b"\xff%d" % number for number in range(700)}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.chdir(tmp_path)
    with started(Cluster(tmp_path, stores=[1])) as running:
        yield running


@pytest.fixture
def tikv() -> Iterator[StandIn]:
    with closing(StandIn(ROWS)) as running:
        yield running


def rows(cluster: Cluster, *command: str) -> dict[bytes, bytes]:
    found = cluster.ask(*command, "scan", "--limit", 10_000)
    return {bytes.fromhex(it["key_hex"]): bytes.fromhex(it["value_hex"]) for it in found}


def copy(cluster: Cluster, tikv: StandIn, *flags: str) -> Any:
    return cluster.ask("tikv", "import", "--from", tikv.address, *flags)


def interrupt(cluster: Cluster, tikv: StandIn, *flags: str) -> None:
    """Kill an import that has copied the first region."""
    tikv.proceed.clear()
    state = Path("cribwork-tikv.json")
    command = ["tikv", "import", "--from", tikv.address, "--endpoints", cluster.endpoints, "--timeout", "3m", *flags]
    with Process([os.environ["CRIBWORK"], *command], Path("import.log")) as running:

        def has_copied() -> bool:
            running.check_running()
            return state.exists() and bytes(json.loads(state.read_text())["next"]) > b"k0499"

        wait_for("the first region to be copied", has_copied)
    tikv.proceed.set()


def test_an_import_resumes_at_its_snapshot(cluster: Cluster, tikv: StandIn) -> None:
    interrupt(cluster, tikv, "--txn")
    tikv.rows = {key: b"later" for key in ROWS}
    tikv.scanned.clear()
    with pytest.raises(CommandFailed, match="CW-TIKV-STATE"):
        copy(cluster, tikv, "--txn", "--prefix", "k")
    report = copy(cluster, tikv, "--txn")
    assert (report["resumed"], report["verified"]) == (True, len(ROWS))
    assert report["written"] == sum(key >= SPLIT for key in ROWS)
    assert tikv.scanned[0] > b"k0499"
    assert rows(cluster, "txn") == ROWS
    with pytest.raises(CommandFailed, match="CW-TIKV-NOT-EMPTY"):
        copy(cluster, tikv, "--txn")


def test_a_collected_snapshot_is_refused(cluster: Cluster, tikv: StandIn) -> None:
    interrupt(cluster, tikv, "--txn")
    tikv.safe_point = json.loads(Path("cribwork-tikv.json").read_text())["snapshot"] + 1
    with pytest.raises(CommandFailed, match="CW-TIKV-SNAPSHOT"):
        copy(cluster, tikv, "--txn")
    assert copy(cluster, tikv, "--txn", "--replace")["written"] == 200


def test_a_raw_key_that_changes_meanwhile_fails_the_comparison(cluster: Cluster, tikv: StandIn) -> None:
    flags = ["--raw"]
    interrupt(cluster, tikv, *flags)
    fewer = {key: value for key, value in ROWS.items() if key != b"k0007"}
    for changed, text in [
        (ROWS | {b"k0007": b"new"}, "another value"),
        (ROWS | {b"a": b"1"}, "missing"),
        (fewer, "only in"),
    ]:
        tikv.rows = changed
        with pytest.raises(CommandFailed, match=text):
            copy(cluster, tikv, *flags)
    cluster.ask("kv", "put", "z", "stray")
    report = copy(cluster, tikv, *flags, "--replace")
    assert (report["written"], report["deleted"]) == (0, 2)
    assert rows(cluster, "kv") == fewer


def test_a_raw_export_deletes_no_rows_of_transactions(cluster: Cluster, tikv: StandIn) -> None:
    tikv.has_commits = True
    with pytest.raises(CommandFailed, match="seems to have transactional keys"):
        cluster.ask("tikv", "export", "--to", tikv.address, "--raw", "--tikv-enable-ttl", "false", "--replace")


@pytest.mark.parametrize(
    ("version", "ttl", "flag"),
    [("8.5.0", 5000, "false"), ("8.5.0", None, "true"), ("5.0.0", 5000, "true"), ("5.0.0", None, "false")],
)
def test_the_ttl_flag_counts_only_if_tikv_does_not_tell(
    cluster: Cluster, tikv: StandIn, version: str, ttl: int | None, flag: str
) -> None:
    tikv.rows, tikv.version, tikv.ttls = {b"a": b"1"}, version, {b"a": ttl} if ttl else None
    if version == "5.0.0":
        with pytest.raises(CommandFailed, match="whether it stores TTLs"):
            copy(cluster, tikv, "--raw")
    copy(cluster, tikv, "--raw", "--tikv-enable-ttl", flag)
    assert bool(cluster.ask("kv", "ttl", "a")["ttl"]) == bool(ttl)


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
def test_compressed_responses_are_accepted(cluster: Cluster, compression: Any) -> None:
    repetitive = {key: bytes(1000) for key in (b"a", b"z")}
    with closing(StandIn(repetitive, compression=compression)) as tikv:
        tikv.ttls = {}
        copy(cluster, tikv, "--raw")
    assert rows(cluster, "kv") == repetitive


def test_a_final_refusal_is_not_repeated_and_blocks_no_other_import(cluster: Cluster, tikv: StandIn) -> None:
    tikv.rows, tikv.ttls = {b"a": b"1"}, {}
    with pytest.raises(CommandFailed, match="pass --raw"):
        copy(cluster, tikv, "--txn")
    # The second scan asks for a smaller page.
    assert len(tikv.scanned) <= 2
    assert copy(cluster, tikv, "--raw")["written"] == 1


def test_transactional_keys_of_api_v2_need_a_keyspace(cluster: Cluster, tikv: StandIn) -> None:
    tikv.has_api_v2 = True
    with pytest.raises(CommandFailed, match="so pass --tikv-keyspace NAME"):
        copy(cluster, tikv, "--txn")


def test_a_permanent_error_is_not_retried(cluster: Cluster, tikv: StandIn) -> None:
    tikv.refusal = grpc.StatusCode.PERMISSION_DENIED
    for api in ("--txn", "--raw"):
        with pytest.raises(CommandFailed, match=r"TiKV: the store refuses this client.*not for you"):
            copy(cluster, tikv, api)


def test_ttls_arrive_over_mutual_tls(cluster: Cluster) -> None:
    for words in (["init"], ["node", "127.0.0.1"]):
        subprocess.run([os.environ["CRIBWORK"], "cert", *words, "--certs-dir", "certs"], check=True)
    key, certificate, ca = (Path("certs", name).read_bytes() for name in ("node.key", "node.crt", "ca.crt"))
    credentials = grpc.ssl_server_credentials([(key, certificate)], ca, require_client_auth=True)
    with closing(StandIn({b"a": b"1", b"z": b"2"}, credentials)) as tikv:
        tikv.ttls = {b"z": 5000}
        files = ["--tikv-cacert", "certs/ca.crt", "--tikv-cert", "certs/node.crt", "--tikv-key", "certs/node.key"]
        for wrong, text in [
            (files[:2], "CW-TLS-INVALID"),
            (["--tikv-cacert", "certs/users-ca.crt"], "CW-TLS-UNTRUSTED"),
        ]:
            with pytest.raises(CommandFailed, match=text):
                copy(cluster, tikv, "--raw", *wrong)
        assert copy(cluster, tikv, "--raw", *files)["verified"] == 2
    assert not cluster.ask("kv", "ttl", "a")["ttl"]
    assert 4000 < cluster.ask("kv", "ttl", "z")["ttl"] <= 5001


@pytest.mark.parametrize(("api", "flag"), [("txn", "--txn"), ("kv", "--raw")])
def test_a_keyspace_moves_in_and_back(cluster: Cluster, tmp_path: Path, api: str, flag: str) -> None:
    (tmp_path / "other").mkdir()
    with started(Cluster(tmp_path / "other", stores=[1])) as other:
        inside = [api, "--keyspace", "DEFAULT"]
        other.ask(api, "put", "outside", "0")
        for key in "abc":
            other.ask(*inside, "put", key, "1")
        flags = [other.endpoints, flag, "--tikv-keyspace", "DEFAULT", "--keyspace", "DEFAULT"]
        cluster.ask("tikv", "import", "--from", *flags)
        cluster.ask(*inside, "delete", "b")
        cluster.ask(*inside, "put", "c", "2")
        cluster.ask("tikv", "export", "--to", *flags, "--replace")
        assert rows(other, *inside) == {b"a": b"1", b"c": b"2"}
        assert (rows(other, api), rows(cluster, api)) == ({b"outside": b"0"}, {})


def test_another_cribwork_keeps_its_ttls_although_it_serves_transactions(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    with started(Cluster(tmp_path / "other", stores=[1])) as other:
        other.ask("kv", "put", "a", "1", "--ttl", "1h")
        cluster.ask("tikv", "import", "--from", other.endpoints, "--raw")
    assert cluster.ask("kv", "ttl", "a")["ttl"]
