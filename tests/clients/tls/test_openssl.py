"""Certificates that the `openssl` command made: RSA keys in PKCS#1, signed by intermediate authorities."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import tikv

from harness.cluster import CommandFailed, started
from harness.ports import HOST
from harness.process import run
from tls.probe import VERSIONS, probe, written
from tls.secure import SecureCluster, cert, user_files

AUTHORITY = ("basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign")
LEAF = ("basicConstraints=critical,CA:FALSE", "keyUsage=critical,digitalSignature,keyEncipherment")


def create(directory: Path, stem: str, name: str, issuer: str | None, *extensions: str) -> None:
    """Write STEM.key and STEM.crt. Without an issuer, the certificate signs itself."""
    key, log = directory / f"{stem}.key", directory / "openssl.log"
    run(["openssl", "genrsa", "-traditional", "-out", key, "2048"], log)
    assert key.read_text().startswith("-----BEGIN RSA PRIVATE KEY-----")
    # The system's configuration would add extensions of its own.
    command: list[str | Path] = ["openssl", "req", "-config", "/dev/null", "-x509", "-days", "2", "-key", key]
    command += ["-subj", f"/O=Example/CN={name}", "-out", directory / f"{stem}.crt"]
    if issuer:
        command += ["-CA", directory / f"{issuer}.crt", "-CAkey", directory / f"{issuer}.key"]
    run([*command, *(word for extension in extensions for word in ("-addext", extension))], log)


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The authority files hold only the roots. Each other certificate is followed by its intermediate."""
    made, directory = tmp_path_factory.mktemp("openssl"), tmp_path_factory.mktemp("certs")
    for root in ("ca", "users-ca"):
        create(made, root, f"{root} root", None, *AUTHORITY)
        create(made, f"{root}-intermediate", f"{root} intermediate", root, *AUTHORITY)
        shutil.copy(made / f"{root}.crt", directory)

    def leaf(stem: str, name: str, issuer: str, *extensions: str) -> None:
        create(made, stem, name, issuer, *LEAF, *extensions)
        (directory / f"{stem}.crt").write_text("".join((made / f"{part}.crt").read_text() for part in (stem, issuer)))
        shutil.copy(made / f"{stem}.key", directory)

    leaf("node", "node", "ca-intermediate", "extendedKeyUsage=serverAuth,clientAuth", f"subjectAltName=IP:{HOST}")
    for user in ("root", "alice", "former"):
        leaf(f"user.{user}", user, "users-ca-intermediate", "extendedKeyUsage=clientAuth")
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, certs: Path) -> Iterator[SecureCluster]:
    cluster = SecureCluster(tmp_path_factory.mktemp("cluster"), certs)
    with started(cluster, ranges=4):
        yield cluster


def test_cert_check_accepts_them(certs: Path) -> None:
    cert(certs, "check", "--host", HOST)


def test_the_nodes_replicate_and_name_the_user(cluster: SecureCluster) -> None:
    assert cluster.modes() == ["required"] * 3
    assert cluster.ask("--user", "alice", "whoami")["user"] == "alice"
    cluster.ask("--user", "alice", "txn", "apply", "put", "key", "value")
    cluster.verify_replicas()


@pytest.mark.parametrize("version", VERSIONS)
def test_client_go_works(cluster: SecureCluster, certs: Path, version: str) -> None:
    probe(cluster, version, version, user_files(certs, "alice"))
    assert written(cluster, version) == [version] * 3


def test_tikv_python_works(cluster: SecureCluster, certs: Path) -> None:
    with tikv.RawClient(cluster.endpoints.split(","), tls=tikv.TLSConfig(**user_files(certs, "alice"))) as client:
        client.put(b"python", b"value")
    assert cluster.ask("kv", "get", "python")["value"] == "value"


def test_a_certificate_without_its_intermediate_is_refused(cluster: SecureCluster, certs: Path, tmp_path: Path) -> None:
    own, end, _ = (certs / "user.alice.crt").read_text().partition("-----END CERTIFICATE-----\n")
    (tmp_path / "alone.crt").write_text(own + end)
    with pytest.raises(CommandFailed, match="CW-TLS-UNTRUSTED"):
        cluster.ask("--user", "alice", "--tls-cert", str(tmp_path / "alone.crt"), "whoami")


def test_one_can_be_revoked(cluster: SecureCluster) -> None:
    assert cluster.ask("--user", "former", "whoami")["user"] == "former"
    cluster.ask("cert", "revoke", "former")
    with pytest.raises(CommandFailed, match="CW-TLS-REVOKED"):
        cluster.ask("--user", "former", "whoami")
    assert cluster.ask("--user", "alice", "whoami")["user"] == "alice"
