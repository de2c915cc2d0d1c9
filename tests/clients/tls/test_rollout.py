"""Turning TLS on, renewing the certificates and replacing the authorities, all while the bank runs."""

import signal
import socket
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.cluster import STORES, CommandFailed, started
from harness.ports import HOST
from harness.wait import PATIENCE, wait_for
from tls.bank import BOUNDS, under_bank
from tls.secure import SecureCluster, cert, issue

CLIENT = "client"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SecureCluster]:
    """A cluster that has no certificates yet."""
    cluster = SecureCluster(tmp_path, certs=None)
    with started(cluster):
        cluster.split(*BOUNDS)
        yield cluster


def install(cluster: SecureCluster, owner: int | str, source: Path, trusted: Sequence[Path]) -> Path:
    """Give a node or the client its certificate from `source`, and the authorities from each of `trusted`.

    The returned directory is a symbolic link, so that a certificate and its key change at once.
    """
    files = Path(tempfile.mkdtemp(prefix=f"files-{owner}-", dir=cluster.directory))
    stem, authorities = ("user.root", ["ca.crt"]) if owner == CLIENT else ("node", ["ca.crt", "users-ca.crt"])
    for name in (f"{stem}.crt", f"{stem}.key"):
        (files / name).write_bytes((source / name).read_bytes())
        (files / name).chmod(0o600)
    for name in authorities:
        (files / name).write_text("".join((directory / name).read_text() for directory in trusted))
    link = cluster.directory / "link"
    link.symlink_to(files)
    return link.replace(cluster.directory / f"certs-{owner}")


def reload(cluster: SecureCluster, store: int, source: Path, trusted: Sequence[Path]) -> None:
    """Install a node's files, and wait until it serves their certificate."""
    node, message = cluster.nodes[store], "reloaded the certificates"
    before = node.output().count(message)
    install(cluster, store, source, trusted)
    node.send(signal.SIGHUP)
    wait_for(f"node {store} to reload its certificates", lambda: node.output().count(message) > before)
    context = ssl.create_default_context(cafile=source / "ca.crt")
    port = int(cluster.addresses[store].rpartition(":")[2])
    with context.wrap_socket(socket.create_connection((HOST, port), PATIENCE), server_hostname=HOST) as connection:
        assert connection.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert((source / "node.crt").read_text())


def distribute(cluster: SecureCluster, source: Path, trusted: Sequence[Path]) -> None:
    install(cluster, CLIENT, source, trusted)
    for store in STORES:
        reload(cluster, store, source, trusted)


def wait_for_mode(cluster: SecureCluster, mode: str) -> None:
    wait_for(f"every node to be at {mode}", lambda: cluster.modes() == [mode] * len(STORES))


def plaintext_connections(cluster: SecureCluster) -> int:
    return sum(node["plaintext_connections"] for node in cluster.ask("nodes"))


def turn_on(cluster: SecureCluster, certs: Path) -> None:
    with under_bank(cluster, "accept"):
        for store in STORES:
            cluster.stop(store, signal.SIGTERM)
            cluster.start(store, flags=["--certs-dir", str(install(cluster, store, certs, [certs])), "--tls", "accept"])
            cluster.wait_until_ready()
        wait_for_mode(cluster, "accept")

    def raised() -> bool:
        try:
            cluster.ask("config", "set", "tls", "peers")
        except CommandFailed as error:
            # The cluster refuses until every node has shaken hands with every other.
            if "CW-SECURITY-REFUSED" not in str(error):
                raise
            return False
        return True

    with under_bank(cluster, "peers"):
        wait_for("the setting peers to be accepted", raised, interval=0.5)
        wait_for_mode(cluster, "peers")

    with ExitStack() as plaintext_bank:
        plaintext_bank.enter_context(under_bank(cluster, "move-plaintext"))
        cluster.certs = install(cluster, CLIENT, certs, [certs])
        with under_bank(cluster, "move-tls"):
            wait_for("the plaintext bank to be counted", lambda: plaintext_connections(cluster) > 0)
            plaintext_bank.close()
            wait_for("the last plaintext connection to close", lambda: plaintext_connections(cluster) == 0)

    with under_bank(cluster, "required"):
        cluster.ask("config", "set", "tls", "required")
        wait_for_mode(cluster, "required")


def ask_as(cluster: SecureCluster, certs: Path | None, *arguments: str) -> None:
    """Run a command with other certificates, or with none."""
    other = SecureCluster(cluster.directory, certs)
    other.endpoints = cluster.endpoints
    other.ask(*arguments)


def test_no_transfer_fails_during_the_rollout(cluster: SecureCluster, capsys: pytest.CaptureFixture[str]) -> None:
    old, new = issue(cluster.directory / "old"), issue(cluster.directory / "new")
    # The gaps depend on the machine, so they are shown and not checked.
    with capsys.disabled():
        print()
        turn_on(cluster, old)
        with pytest.raises(CommandFailed, match="CW-TLS-REQUIRED"):
            ask_as(cluster, None, "status")

        serial = cluster.ask("whoami")["serial"]
        with under_bank(cluster, "renew"):
            cert(old, "node", HOST, "--renew")
            cert(old, "user", "root", "--renew")
            distribute(cluster, old, trusted=[old])
        assert cluster.ask("whoami")["serial"] != serial

        with under_bank(cluster, "authorities"):
            distribute(cluster, old, trusted=[old, new])
            distribute(cluster, new, trusted=[old, new])
            distribute(cluster, new, trusted=[new])
    with pytest.raises(CommandFailed, match="CW-TLS-UNTRUSTED"):
        ask_as(cluster, old, "--tls-ca", str(new / "ca.crt"), "status")
    cluster.verify_replicas()
