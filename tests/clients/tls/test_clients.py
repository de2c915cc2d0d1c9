"""client-go, JuiceFS and tikv-python against a cluster that requires TLS."""

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import pytest
import tikv

from harness.cluster import started
from harness.process import Process, installed
from harness.wait import wait_for
from juicefs.volume import NAME, Volume
from tls.probe import VERSIONS, probe, written
from tls.secure import SecureCluster, cert, issue, query, user_files


class Refused(NamedTuple):
    """Files that the cluster does not accept, and a pattern for the cause that a client then reports."""

    files: Mapping[str, str]
    cause: str


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = issue(tmp_path_factory.mktemp("certs"))
    cert(directory, "user", "alice")
    cert(directory, "user", "former")
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, certs: Path) -> Iterator[SecureCluster]:
    cluster = SecureCluster(tmp_path_factory.mktemp("cluster"), certs)
    with started(cluster, ranges=16):
        assert cluster.ask("--user", "former", "whoami")["user"] == "former"
        cluster.ask("cert", "revoke", "former")
        yield cluster


@pytest.fixture(params=["plaintext", "no-certificate", "revoked"])
def refused(request: pytest.FixtureRequest, certs: Path) -> Refused:
    return {
        "plaintext": Refused({}, "(?i)unauthenticated"),
        "no-certificate": Refused({"ca": str(certs / "ca.crt")}, "(?i)unauthenticated"),
        "revoked": Refused(user_files(certs, "former"), "(?i)revoked"),
    }[request.param]


def expect_cause(refused: Refused, attempt: Callable[[], str]) -> None:
    """Repeat an attempt until its output names the cause. A client may notice the closed connection first."""
    for _ in range(5):
        if re.search(refused.cause, output := attempt()):
            return
    pytest.fail(f"the client does not report {refused.cause}:\n{output}")


@pytest.mark.parametrize("version", VERSIONS)
def test_client_go_works(cluster: SecureCluster, certs: Path, version: str) -> None:
    probe(cluster, version, version, user_files(certs, "alice"))
    assert written(cluster, version) == [version] * 3


@pytest.mark.parametrize("version", VERSIONS)
def test_client_go_is_refused(cluster: SecureCluster, refused: Refused, version: str) -> None:
    def attempt() -> str:
        output = probe(cluster, version, "refused", refused.files, status=1)
        assert "tlsprobe: cannot connect:" in output
        return output

    expect_cause(refused, attempt)


def test_juicefs_works(cluster: SecureCluster, certs: Path) -> None:
    options = query(user_files(certs, "alice"))
    volume = Volume(cluster)
    volume.url += options
    volume.run("format", "--storage", "tikv", "--bucket", cluster.endpoints + options, volume.url, NAME)
    content = bytes(range(256)) * 4096
    with volume.client() as writer:
        assert writer.write("/file", content)
    with volume.client() as reader:
        assert reader.read("/file") == content
    volume.run("fsck", volume.url)


def test_juicefs_is_refused(cluster: SecureCluster, refused: Refused) -> None:
    url = Volume(cluster).url + query(refused.files)
    command = [str(installed("venv/bin/juicefs")), "--no-agent", "--verbose", "status", url]
    # JuiceFS tries to connect for 100 s before it exits, but it logs the cause of each failure.
    with Process(command, cluster.directory / "juicefs-refused.log") as juicefs:

        def reported() -> bool:
            juicefs.check_running()
            return bool(re.search(refused.cause, juicefs.output()))

        wait_for("JuiceFS to report the refusal", reported)


def test_tikv_python_works(cluster: SecureCluster, certs: Path) -> None:
    rows = {bytes([first]) + b"/python": b"%d" % first for first in range(0, 256, 16)}
    with tikv.RawClient(cluster.endpoints.split(","), tls=tikv.TLSConfig(**user_files(certs, "alice"))) as client:
        client.put_many(rows)
        assert client.get_many(list(rows)) == rows
    assert cluster.ask("kv", "get", "p/python")["value"] == str(ord("p"))


def test_tikv_python_is_refused(cluster: SecureCluster, refused: Refused, capfd: pytest.CaptureFixture[str]) -> None:
    config = tikv.TLSConfig(**refused.files) if refused.files else None

    def attempt() -> str:
        with (
            tikv.RawClient(cluster.endpoints.split(","), tls=config, timeout=2) as client,
            pytest.raises(tikv.TiKVError) as raised,
        ):
            client.put(b"refused", b"")
        # gRPC names a TLS alert only on stderr.
        return str(raised.value) + capfd.readouterr().err

    expect_cause(refused, attempt)
