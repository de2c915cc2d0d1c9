"""The certificates that etcd's users have, on an etcd port and in `cribwork etcd import`."""

import http.client
import shutil
import signal
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from harness.cluster import CommandFailed, started
from harness.etcd import (
    CURRENT_ETCD,
    CURRENT_ETCDCTL,
    DEBIAN_ETCD,
    Endpoints,
    EtcdCluster,
    Etcdctl,
    Gateway,
    GatewayError,
    running_etcd,
    running_etcd_cluster,
)
from harness.ports import free_address
from harness.wait import PATIENCE, wait_for
from tls.secure import issue

P256, P521 = (f"-newkey ec -pkeyopt ec_paramgen_curve:P-{bits}" for bits in (256, 521))
RSA = "-newkey rsa:2048"
AUTHORITY = "-addext basicConstraints=critical,CA:TRUE"
CLIENT = "-addext extendedKeyUsage=clientAuth"
HOST = "-addext subjectAltName=IP:127.0.0.1"
KINDS = {
    "rsa": f"{RSA} {CLIENT}",
    "p521": f"{P521} {CLIENT} -sha512",
    "version1": P256,
    "version1-p521": f"{P521} -sha384",
    "authority": f"{P256} {AUTHORITY}",
}


def openssl(directory: Path, line: str) -> str:
    result = subprocess.run(["openssl", *line.split()], cwd=directory, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def certify(directory: Path, stem: str, options: str, issuer: str | None = "ca") -> None:
    """Write STEM.crt and STEM.key. The common name is the stem's last part. Without extensions it has version 1."""
    is_version1 = "-addext" not in options
    if is_version1 and "-x509v1" in openssl(directory, "req -help"):
        options += " -x509v1"
    if issuer:
        options += f" -CA {issuer}.crt -CAkey {issuer}.key"
    files = f"-subj /CN={stem.rsplit('.', 1)[-1]} -keyout {stem}.key -out {stem}.crt"
    openssl(directory, f"req -x509 -config /dev/null -nodes {files} {options}")
    assert ("Version: 1 " in openssl(directory, f"x509 -text -in {stem}.crt")) == is_version1


def append(file: Path, other: Path) -> None:
    file.write_text(file.read_text() + other.read_text())


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    """An authority of P-521, a server's certificate, and one for `root`."""
    directory = tmp_path / "pki"
    directory.mkdir()
    # Python trusts an authority only if it states the use of its key.
    certify(directory, "ca", f"{P521} {AUTHORITY} -addext keyUsage=critical,keyCertSign", None)
    certify(directory, "server", f"{P521} {HOST}")
    certify(directory, "user.root", P256)
    shutil.copy(directory / "ca.crt", directory / "trusted.crt")
    return directory


def tls_flags(pki: Path, prefix: str = "--etcd-") -> list[str]:
    flags = [f"cert-file={pki}/server.crt", f"key-file={pki}/server.key", f"trusted-ca-file={pki}/trusted.crt"]
    return [prefix + flag for flag in [*flags, "client-cert-auth"]]


@contextmanager
def own_port(pki: Path, flags: list[str], certs: Path | None = None) -> Iterator[tuple[EtcdCluster, Endpoints]]:
    node = EtcdCluster(pki.parent, certs, flags, [1])
    with started(node):
        port = Endpoints(node.etcd().addresses, pki)
        wait_for("the port to be healthy", Gateway(port).is_healthy)
        yield node, port


def is_served(port: Endpoints) -> bool:
    """Say whether a read succeeds, which must not depend on the version of TLS."""
    outcomes, files = set(), port.tls_files()
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context = ssl.create_default_context(cafile=files["cacert"])
        context.maximum_version = version
        if port.user:
            context.load_cert_chain(files["cert"], files["key"])
        with closing(http.client.HTTPSConnection(port.addresses[0], timeout=PATIENCE, context=context)) as connection:
            try:
                connection.request("POST", "/v3/kv/range", '{"key": "YQ=="}')
                outcomes.add(connection.getresponse().status == 200)
            except ssl.SSLError, ConnectionError:
                outcomes.add(False)
    (outcome,) = outcomes
    return outcome


def test_a_port_admits_the_same_clients_as_etcd(pki: Path) -> None:
    for name, options in KINDS.items():
        certify(pki, f"user.{name}", options)
    certify(pki, "other.ca", f"{P521} {AUTHORITY}", None)
    certify(pki, "user.foreign", P256, "other.ca")
    certify(pki, "user.self-signed", f"{P521} {AUTHORITY}", None)
    certify(pki, "user.server", f"{P256} {AUTHORITY} -addext extendedKeyUsage=serverAuth")
    certify(pki, "user.listed", f"{P256} {CLIENT}", None)
    append(pki / "trusted.crt", pki / "user.listed.crt")
    for issuer in ["authority", "version1", "listed"]:
        certify(pki, f"user.below-{issuer}", P256, f"user.{issuer}")
        append(pki / f"user.below-{issuer}.crt", pki / f"user.{issuer}.crt")
    admitted = [*KINDS, "listed", "below-authority"]
    refused = [None, "foreign", "self-signed", "server", "below-version1", "below-listed"]
    with own_port(pki, tls_flags(pki)) as (node, port), running_etcd(pki, tls_flags(pki, "--"), certs=pki) as real:
        for server in (real, port):
            assert [user for user in [*admitted, *refused] if is_served(server.as_user(user))] == admitted
        for user in KINDS:
            Etcdctl(port.as_user(user))("put", "k", user)
        assert port.urls in Etcdctl(port, binary=CURRENT_ETCDCTL)("member", "list")
        assert not Gateway(node.etcd()).is_healthy()
        # The import uses the same kinds as a client.
        Gateway(real).put("k", "v")
        files = [f"--from-{flag}={path}" for flag, path in real.as_user("version1-p521").tls_files().items()]
        node.ask("etcd", "import", "--namespace=copy", "--from", real.urls, *files)


def test_the_users_authority_may_issue_these_kinds_but_no_node(tmp_path: Path) -> None:
    certs = issue(tmp_path / "certs")
    for name, options in (KINDS | {"node": P256}).items():
        certify(certs, f"user.{name}", options, "users-ca")
    with running_etcd_cluster(tmp_path, certs, stores=[1]) as node:
        assert [user for user in [*KINDS, "node"] if is_served(node.etcd().as_user(user))] == list(KINDS)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            Gateway(Endpoints((node.addresses[1],), certs, "version1")).fetch("GET", "/")
        node.ask("cert", "revoke", "version1")
        assert not is_served(node.etcd().as_user("version1"))


def policy(node: EtcdCluster) -> list[object]:
    return [node.ask(*command.split()) for command in ["user list", "role list", "config get auth"]]


def test_a_ports_authority_has_no_right_outside_its_namespace(pki: Path) -> None:
    certs, other = issue(pki.parent / "certs"), free_address()
    certify(pki, "user.node", f"{P256} {CLIENT}")
    append(pki / "ca.crt", certs / "ca.crt")
    with own_port(pki, [*tls_flags(pki), f"--etcd-namespace=other={other}"], certs) as (node, port):
        node.ask("user", "create", "outside")
        for auth in ["off", "on"]:
            node.ask("config", "set", "auth", auth)
            before = policy(node)
            for user in ["root", "node"]:
                assert is_served(port.as_user(user))
                for command in [f"user add {user}-{auth}:secret", f"role add {user}-{auth}", "auth disable"]:
                    Etcdctl(port.as_user(user)).attempt(*command.split())
                for address in [other, node.addresses[1], node.http_address(1)]:
                    with pytest.raises((ssl.SSLError, ConnectionError)):
                        Gateway(Endpoints((address,), pki, user)).fetch("GET", "/metrics")
            assert policy(node) == before
            assert "outside" not in Etcdctl(port).attempt("user", "list").stdout
        assert Gateway(port).fetch("GET", "/metrics")[0] == 200


@pytest.mark.parametrize("names_user", [True, False])
def test_a_common_name_is_a_user_only_with_client_cert_auth(pki: Path, names_user: bool) -> None:
    certify(pki, "user.node", P256)
    with own_port(pki, tls_flags(pki)[: 4 if names_user else 3]) as (_, port):
        for command in ["user add root:secret", "user grant-role root root", "auth enable"]:
            Etcdctl(port)(*command.split())
        assert is_served(port) == names_user
        with pytest.raises(GatewayError):
            Gateway(port.as_user("node")).get("k")


def test_files_are_reread_and_their_expiry_is_reported(pki: Path) -> None:
    with own_port(pki, tls_flags(pki)) as (node, port), closing(Gateway(port).connect()) as connection:
        connection.request("POST", "/v3/watch", '{"create_request": {"key": "YQ=="}}')
        watch, process = connection.getresponse(), node.nodes[1]
        shutil.copy(pki / "ca.key", pki / "server.key")
        process.send(signal.SIGHUP)
        wait_for("the refusal", lambda: "CW-TLS-KEY-MISMATCH" in process.output())
        assert is_served(port)

        certify(pki, "trusted", f"{P256} {AUTHORITY}", None)
        certify(pki, "user.new", P256, "trusted")
        certify(pki, "server", f"{RSA} {HOST} -days 2")
        process.send(signal.SIGHUP)
        with pytest.raises((http.client.IncompleteRead, ConnectionError, ssl.SSLError)):
            watch.read()
        assert (is_served(port), is_served(port.as_user("new"))) == (False, True)
        assert "port of etcd namespace default on store 1 expires in" in str(node.ask("health", "--wait")["warnings"])


@pytest.mark.parametrize("binary", [DEBIAN_ETCD, CURRENT_ETCD])
def test_the_certificate_of_auto_tls_is_imported_from_and_kept(pki: Path, binary: str) -> None:
    generated = pki / "etcd/fixtures/client"
    (pki / "ca.crt").unlink()
    (pki / "ca.crt").symlink_to(generated / "cert.pem")
    flags = [f"--etcd-cert-file={generated}/cert.pem", f"--etcd-key-file={generated}/key.pem"]
    with running_etcd(pki, ["--auto-tls"], binary, certs=pki) as real, own_port(pki, flags) as (node, port):
        Etcdctl(real)("put", "k", "moved")
        command, trusted = ["etcd", "import", "--from", real.urls], f"--from-cacert={pki}/ca.crt"
        for wrong in [[f"--from-cacert={pki}/trusted.crt"], [trusted, "--from-server-name=other"]]:
            with pytest.raises(CommandFailed, match=r'certificate.*"retryable": ?false'):
                node.ask(*command, *wrong)
        node.ask(*command, trusted)
        assert Etcdctl(port.as_user(None))("get", "k") == "k\nmoved\n"
