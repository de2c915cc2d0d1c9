"""S3, Azure and GCS behind a relay that injects faults."""

import os
import ssl
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from backup.emulators import ACCOUNT, running_azurite, running_fake_gcs
from backup.relay import TRANSIENT_FAULTS, Fault, Relay, Request, Store, damage_upload, refuse, reset, running_relay
from backup.s3 import SECRET, Server, running_server
from harness.cluster import Cluster, CommandFailed, started
from harness.ports import free_address
from harness.process import Process, run
from harness.wait import wait_for
from tls.secure import issue

nightly = pytest.mark.skipif(not os.environ.get("NIGHTLY"), reason="only with NIGHTLY=1")
URL = f"{Server.url}/chain"
ROWS = {"0": "a", "a": "b", "z": "c"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node, whose keys make three data files. Each test leaves them as they are."""
    with started(Cluster(tmp_path_factory.mktemp("cluster"), stores=[1])) as running:
        running.split(b"a", b"z")
        for key, value in ROWS.items():
            running.ask("txn", "put", key, value)
        yield running


@pytest.fixture(params=["minio", pytest.param("azurite", marks=nightly), pytest.param("gcs", marks=nightly)])
def store(isolated: None, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    servers: dict[str, AbstractContextManager[Store]] = {
        "minio": running_server(tmp_path),
        "azurite": running_azurite(tmp_path),
        "gcs": running_fake_gcs(tmp_path),
    }
    with servers[request.param] as server:
        yield server


def use(variables: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


def command(cluster: Cluster, *arguments: str) -> list[str]:
    return [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, *arguments]


def back_up_prune_and_restore(cluster: Cluster, url: str) -> None:
    backups = [cluster.ask("backup", "create", url, "--no-cursor") for _ in range(2)]
    assert cluster.ask("backup", "prune", url, "--keep", 1)["deleted"] == [1]
    assert [each["number"] for each in cluster.ask("backup", "list", url)] == [2]
    cluster.ask("txn", "delete", "--all")
    assert cluster.ask("restore", url)["digest"] == backups[1]["digest"]
    assert {row["key"]: row["value"] for row in cluster.ask("txn", "scan")} == ROWS


def test_every_request_survives_every_fault(cluster: Cluster, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every second request fails, and the requests of each method meet the faults in turn."""
    faults = [damage_upload, *TRANSIENT_FAULTS.values()]
    failed: set[tuple[str, str]] = set()
    with running_relay(store) as relay:

        def first_attempts(request: Request) -> Fault | None:
            failed.symmetric_difference_update({call := (request.method, request.target)})
            return faults[relay.faults[request.method] % len(faults)] if call in failed else None

        relay.choose = first_attempts
        use(relay.variables, monkeypatch)
        back_up_prune_and_restore(cluster, f"{store.url}/main cluster/")
    # Azure deletes by POST.
    assert min(relay.faults["GET"], relay.faults["PUT"]) >= len(faults)
    assert relay.faults["DELETE"] + relay.faults["POST"] >= 5


def test_the_checksum_reveals_a_damaged_upload(cluster: Cluster, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    with running_relay(store) as relay:
        relay.choose = lambda request: damage_upload if request.uploads_data() else None
        # Otherwise S3's signature covers the content too.
        use(relay.variables | {"AWS_UNSIGNED_PAYLOAD": "true"}, monkeypatch)
        with pytest.raises(CommandFailed, match=r"ChecksumMismatch|Md5Mismatch|BadDigest"):
            cluster.ask("backup", "create", f"{store.url}/chain", "--no-cursor", "--retry-time", "1s")
        assert relay.stored == 0
        assert cluster.ask("backup", "list", f"{store.url}/chain") == []


def test_a_backup_waits_for_the_end_of_an_outage(cluster: Cluster, relay: Relay, tmp_path: Path) -> None:
    is_down = True
    relay.choose = lambda request: reset if is_down and request.uploads_data() else None
    with Process(command(cluster, "backup", "create", URL, "--no-cursor"), tmp_path / "backup.log") as backup:

        def has_warned_twice() -> bool:
            backup.check_running()
            return backup.output().count("retrying for up to") >= 2

        # Warnings are ten seconds apart, which is longer than the retries for a wrong endpoint.
        wait_for("the second warning", has_warned_twice)
        is_down = False
        backup.finish()
    assert cluster.ask("backup", "verify", URL, "--against")["compared"]


def test_a_lasting_outage_ends_the_command(cluster: Cluster, relay: Relay) -> None:
    relay.choose = lambda _: refuse(503, "SlowDown")
    with pytest.raises(CommandFailed, match=r"503 SlowDown \(\d+ attempts in \d+ s\)"):
        cluster.ask("backup", "list", URL, "--retry-time", "2s")


@pytest.mark.usefixtures("s3")
def test_mistakes_in_the_configuration_are_named_quickly(cluster: Cluster, tmp_path: Path) -> None:
    wrong = "wrong-secret"
    mistakes = [
        ("s3://absent", {}, "NoSuchBucket"),
        (URL, {"AWS_ACCESS_KEY_ID": "nobody"}, "InvalidAccessKeyId"),
        (URL, {"AWS_SECRET_ACCESS_KEY": wrong}, "SignatureDoesNotMatch"),
        (URL, {"AWS_SESSION_TOKEN": wrong}, "InvalidToken"),
        (URL, {"AWS_REGION": "eu-west-1"}, "set AWS_REGION to us-east-1"),
        (URL, {"AWS_ENDPOINT_URL": f"http://{free_address()}"}, "Connection refused"),
        (URL, {"AWS_ENDPOINT_URL": f"http://{cluster.http_address(1)}"}, "CW-BACKUP-STORAGE"),
        (URL, {"AWS_SECRET_ACCESS_KEY": ""}, "CW-BACKUP-CREDENTIALS"),
        ("gs://backups", {}, "CW-BACKUP-CREDENTIALS"),
        ("az://backups", {"AZURE_STORAGE_ACCOUNT": ACCOUNT}, "CW-BACKUP-CREDENTIALS"),
    ]
    for url, variables, cause in mistakes:
        begun = time.monotonic()
        output = run(command(cluster, "backup", "create", url), tmp_path / "backup.log", variables, status=1)
        assert cause in output
        assert SECRET not in output
        assert wrong not in output
        assert time.monotonic() - begun < 60, f"{cause} was retried like an outage"


def test_aws_ca_bundle_names_the_authority(cluster: Cluster, s3: Server, tmp_path: Path) -> None:
    certs, other = issue(tmp_path / "certs"), issue(tmp_path / "other")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / "node.crt", certs / "node.key")
    create, log = command(cluster, "backup", "create", URL, "--no-cursor"), tmp_path / "backup.log"
    with running_relay(s3, context) as relay:
        system = {"SSL_CERT_FILE": str(other / "ca.crt")}
        assert "AWS_CA_BUNDLE" in run(create, log, relay.variables | system, status=1)
        run(create, log, relay.variables | system | {"AWS_CA_BUNDLE": str(certs / "ca.crt")})
        system = {"SSL_CERT_FILE": str(certs / "ca.crt")}
        run(create, log, relay.variables | system)
        # The bundle replaces the system's authorities.
        replaced = relay.variables | system | {"AWS_CA_BUNDLE": str(other / "ca.crt")}
        assert "invalid peer certificate" in run(create, log, replaced, status=1)


@nightly
@pytest.mark.usefixtures("isolated")
def test_azure_accepts_a_shared_access_signature(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_azurite(tmp_path) as azurite:
        account = {"AZURE_STORAGE_ACCOUNT": ACCOUNT, "AZURE_STORAGE_ENDPOINT": f"http://{azurite.address}/{ACCOUNT}"}
        use(account | {"AZURE_STORAGE_SAS_TOKEN": azurite.sas_token()}, monkeypatch)
        # Azurite fails a batch of deletions that has such a signature. A backup can do without them.
        cluster.ask("backup", "create", azurite.url, "--no-cursor", "--retry-time", "0s")
        assert cluster.ask("backup", "verify", azurite.url, "--against")["compared"]
        with pytest.raises(CommandFailed, match="ContainerNotFound"):
            cluster.ask("backup", "list", "az://absent")
        monkeypatch.setenv("AZURE_STORAGE_SAS_TOKEN", azurite.sas_token().replace("sig=", "sig=wrong"))
        with pytest.raises(CommandFailed, match="403 Auth") as refusal:
            cluster.ask("backup", "list", azurite.url)
        assert "sig=" not in str(refusal.value)
