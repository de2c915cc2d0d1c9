"""Turning TLS and rights on, renewing the certificates and replacing the authorities, all under load."""

import json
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
from tls.bank import BOUNDS, PREFIX, TELLER, LastingBank, under_bank
from tls.puts import ClusterWithEtcd, under_puts
from tls.secure import DENIED, SecureCluster, cert, issue

CLIENT = "client"
USERS = ("root", TELLER)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SecureCluster]:
    """A cluster that has no certificates yet."""
    cluster = SecureCluster(tmp_path, certs=None)
    with started(cluster):
        cluster.split(*BOUNDS)
        yield cluster


def install(cluster: SecureCluster, owner: int | str, source: Path, trusted: Sequence[Path]) -> Path:
    """Give a node or the client its certificates from `source`, and the authorities from each of `trusted`.

    The returned directory is a symbolic link, so that a certificate and its key change at once.
    """
    files = Path(tempfile.mkdtemp(prefix=f"files-{owner}-", dir=cluster.directory))
    stems = [f"user.{user}" for user in USERS] if owner == CLIENT else ["node"]
    authorities = ["ca.crt"] if owner == CLIENT else ["ca.crt", "users-ca.crt"]
    for name in (f"{stem}.{extension}" for stem in stems for extension in ("crt", "key")):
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
        # A new client can connect at every step.
        cluster.ask("whoami")


def wait_for_mode(cluster: SecureCluster, mode: str) -> None:
    wait_for(f"every node to be at {mode}", lambda: cluster.modes() == [mode] * len(STORES))


def plaintext_connections(cluster: SecureCluster) -> int:
    return sum(node["plaintext_connections"] for node in cluster.ask("nodes"))


def accept_tls(cluster: SecureCluster, certs: Path) -> None:
    for store in STORES:
        cluster.stop(store, signal.SIGTERM)
        cluster.start(store, flags=["--certs-dir", str(install(cluster, store, certs, [certs])), "--tls", "accept"])
        cluster.wait_until_ready()
    wait_for_mode(cluster, "accept")


def raise_to_peers(cluster: SecureCluster) -> None:
    def raised() -> bool:
        try:
            cluster.ask("config", "set", "tls", "peers")
        except CommandFailed as error:
            # The cluster refuses until every node has shaken hands with every other.
            if "CW-SECURITY-REFUSED" not in str(error):
                raise
            return False
        return True

    wait_for("the setting peers to be accepted", raised, interval=0.5)
    wait_for_mode(cluster, "peers")


def replace_authorities(cluster: SecureCluster, old: Path, new: Path) -> None:
    distribute(cluster, old, trusted=[old, new])
    distribute(cluster, new, trusted=[old, new])
    distribute(cluster, new, trusted=[new])


def move_the_clients(cluster: SecureCluster, certs: Path, plaintext: LastingBank, stack: ExitStack) -> LastingBank:
    """Start a lasting bank with a certificate, and end the one in plaintext once that commits."""
    with ExitStack() as plaintext_load:
        plaintext_load.enter_context(under_bank(cluster, "move-plaintext"))
        cluster.certs = install(cluster, CLIENT, certs, [certs])
        secure = stack.enter_context(LastingBank(cluster, "lasting-tls"))
        with under_bank(cluster, "move-tls"):
            secure.check()
            wait_for("the plaintext banks to be counted", lambda: plaintext_connections(cluster) > 0)
            plaintext.check()
            plaintext.stop(signal.SIGKILL)
            plaintext_load.close()
            wait_for("the last plaintext connection to close", lambda: plaintext_connections(cluster) == 0)
    return secure


def would_be_refused(cluster: SecureCluster) -> set[str]:
    """Return the calls of the teller that the audit logs show as lacking a right."""
    logs = (cluster.directory / f"node{store}" / "audit.log" for store in STORES)
    # A node may be writing its last line.
    lines = [json.loads(line) for log in logs if log.exists() for line in log.read_text().split("\n")[:-1]]
    return {line["call"] for line in lines if (line["user"], line["outcome"]) == (TELLER, "would-refuse")}


def turn_rights_on(cluster: SecureCluster, bank: LastingBank) -> None:
    trespass = ("--user", TELLER, "kv", "put", "outside", "value")
    with under_bank(cluster, "rights"):
        cluster.add_user(TELLER)
        cluster.grant(TELLER, "write", PREFIX, ["txn"])
        cluster.ask("config", "set", "auth", "trial")
        bank.check()
        assert would_be_refused(cluster) == set()
        cluster.ask(*trespass)
        wait_for("the trial to record a call outside the prefix", lambda: would_be_refused(cluster))
        cluster.ask("config", "set", "auth", "on")
        with pytest.raises(CommandFailed, match=DENIED):
            cluster.ask(*trespass)


def ask_as(cluster: SecureCluster, certs: Path | None, *arguments: str) -> None:
    """Run a command with other certificates, or with none."""
    other = SecureCluster(cluster.directory, certs)
    other.endpoints = cluster.endpoints
    other.ask(*arguments)


def test_no_transfer_fails_during_the_rollout(cluster: SecureCluster, capsys: pytest.CaptureFixture[str]) -> None:
    old, new = issue(cluster.directory / "old"), issue(cluster.directory / "new")
    for certs in (old, new):
        cert(certs, "user", TELLER)
    # The gaps depend on the machine, so they are shown and not checked.
    with capsys.disabled(), ExitStack() as stack:
        print()
        plaintext = stack.enter_context(LastingBank(cluster, "lasting-plaintext"))
        plaintext.check()
        with under_bank(cluster, "accept"):
            accept_tls(cluster, old)
        with under_bank(cluster, "peers"):
            raise_to_peers(cluster)
        bank = move_the_clients(cluster, old, plaintext, stack)
        with under_bank(cluster, "required"):
            cluster.ask("config", "set", "tls", "required")
            wait_for_mode(cluster, "required")
        with pytest.raises(CommandFailed, match="CW-TLS-REQUIRED"):
            ask_as(cluster, None, "status")

        turn_rights_on(cluster, bank)

        serial = cluster.ask("whoami")["serial"]
        with under_bank(cluster, "renew"):
            cert(old, "node", HOST, "--renew")
            for user in USERS:
                cert(old, "user", user, "--renew")
            distribute(cluster, old, trusted=[old])
        assert cluster.ask("whoami")["serial"] != serial

        with under_bank(cluster, "authorities"):
            replace_authorities(cluster, old, new)
        bank.check()
        print(plaintext.summary(), bank.summary(), sep="\n")
    with pytest.raises(CommandFailed, match="CW-TLS-UNTRUSTED"):
        ask_as(cluster, old, "--tls-ca", str(new / "ca.crt"), "status")
    cluster.verify_replicas()


def test_no_etcd_write_fails_when_the_nodes_replace_their_connections(tmp_path: Path) -> None:
    old, new = issue(tmp_path / "old"), issue(tmp_path / "new")
    for certs in (old, new):
        cert(certs, "user", TELLER)
    cluster = ClusterWithEtcd(tmp_path)
    with started(cluster):
        accept_tls(cluster, old)
        with under_puts(cluster):
            raise_to_peers(cluster)
        with under_puts(cluster):
            replace_authorities(cluster, old, new)
