"""`cribwork cert` with authorities that `openssl` made, and two issuers under one root."""

import json
import os
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import tikv

from harness.cluster import CommandFailed, started
from harness.ports import HOST
from harness.process import environment, run
from harness.wait import wait_for
from tls.probe import VERSIONS, probe
from tls.secure import SecureCluster, cert, issue, user_files

AUTHORITY = ("basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign", "subjectKeyIdentifier=hash")
P256 = ("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")


def openssl(directory: Path, *arguments: str | Path) -> str:
    return run(["openssl", *arguments], directory / "openssl.log")


def authority(
    directory: Path,
    stem: str,
    subject: str,
    *,
    parent: str | None = None,
    days: int = 800,
    key: tuple[str, ...] = P256,
    mask: str = "utf8only",
    extensions: tuple[str, ...] = AUTHORITY,
) -> None:
    """Write STEM.key and STEM.crt. `mask` selects the string types of the name."""
    config, key_file = directory / "openssl.cnf", directory / f"{stem}.key"
    config.write_text(f"[req]\nstring_mask = {mask}\ndistinguished_name = name\n[name]\n")
    openssl(directory, key[0], "-out", key_file, *key[1:])
    command: list[str | Path] = ["req", "-config", config, "-x509", "-utf8", "-days", str(days), "-key", key_file]
    command += ["-subj", subject, "-out", directory / f"{stem}.crt"]
    if parent:
        command += ["-CA", directory / f"{parent}.crt", "-CAkey", directory / f"{parent}.key"]
    openssl(directory, *command, *(word for extension in extensions for word in ("-addext", extension)))


def cert_json(directory: Path, *arguments: str) -> Any:
    command = [os.environ["CRIBWORK"], "--certs-dir", str(directory), "--output", "json", "cert", *arguments]
    return json.loads(subprocess.run(command, capture_output=True, env=environment(), check=True).stdout)


def copy(directory: Path, source: str, target: str, *suffixes: str) -> None:
    for suffix in suffixes:
        shutil.copy(directory / f"{source}.{suffix}", directory / f"{target}.{suffix}")


AUTHORITIES: dict[str, tuple[str, dict[str, Any]]] = {
    "repeated parts": ("/DC=com/DC=example/O=Example/OU=One/OU=Two/CN=Issuer", {}),
    "two common names": ("/CN=Outer/CN=Issuer", {}),
    "no common name": ("/C=DE/O=Example", {}),
    "multi-valued": ("/O=Example+OU=One/CN=Issuer+serialNumber=7", {}),
    "other attributes": ("/emailAddress=ca@example.com/UID=7/street=Main/CN=Issuer", {}),
    "long": ("".join(f"/OU={letter * 60}" for letter in "abcdef") + "/CN=Issuer", {}),
    "UTF8String": ("/O=Müller/CN=認証局", {}),
    "PrintableString": ("/O=Example/CN=Issuer", {"mask": "nombstr"}),
    "T61String": ("/O=Example/CN=Müller", {"mask": "nombstr"}),
    "BMPString": ("/O=Müller/CN=認証局", {"mask": "MASK:0x800"}),
    "no key identifier": ("/CN=Issuer", {"extensions": (*AUTHORITY[:2], "subjectKeyIdentifier=none")}),
    "version 1": ("/CN=Issuer", {"extensions": ()}),
    "RSA in PKCS#1": ("/CN=Issuer", {"key": ("genrsa", "-traditional", "2048")}),
    "P-384 in SEC 1": ("/CN=Issuer", {"key": ("ecparam", "-genkey", "-name", "secp384r1")}),
    "Ed25519": ("/CN=Issuer", {"key": ("genpkey", "-algorithm", "ED25519")}),
}


@pytest.mark.parametrize("kind", AUTHORITIES)
def test_what_cert_issues_verifies(kind: str, tmp_path: Path) -> None:
    subject, options = AUTHORITIES[kind]
    for stem in ("ca", "users-ca"):
        authority(tmp_path, stem, subject, **options)
    cert(tmp_path, "node", HOST)
    cert(tmp_path, "user", "alice")
    cert(tmp_path, "user", "alice", "--renew")
    for trusted, purpose, issued in ("ca", "sslserver", "node"), ("users-ca", "sslclient", "user.alice"):
        files = ("-CAfile", tmp_path / f"{trusted}.crt", tmp_path / f"{issued}.crt")
        openssl(tmp_path, "verify", "-purpose", purpose, *files)
    # The two authorities have one name, but different keys.
    assert [(it["ok"], it["warnings"]) for it in cert_json(tmp_path, "check", "--host", HOST)] == [(True, [])] * 4
    name = subject.rpartition("CN=")[2].partition("+")[0] if "CN=" in subject else ""
    assert cert_json(tmp_path, "list")[0]["name"] == name


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"extensions": ("basicConstraints=CA:FALSE",)}, "CW-TLS-AUTHORITY"),
        ({"extensions": (*AUTHORITY, "nameConstraints=permitted;IP:10.0.0.0/255.0.0.0")}, "CW-TLS-AUTHORITY"),
        ({"key": ("ecparam", "-genkey", "-name", "secp521r1")}, "P-256 or P-384"),
    ],
)
def test_an_unsuitable_authority_issues_nothing(options: dict[str, Any], message: str, tmp_path: Path) -> None:
    authority(tmp_path, "ca", "/CN=Issuer", **options)
    with pytest.raises(CommandFailed, match=message):
        cert(tmp_path, "node", HOST)
    assert not list(tmp_path.glob("node*"))


@pytest.fixture
def issuers(tmp_path: Path) -> Path:
    """Certificates from two issuers under one root, of which the users' expires in five days. Both files hold the root.

    The user `false` has a node's certificate from the users' issuer.
    """
    made, certs = tmp_path / "made", tmp_path / "certs"
    made.mkdir()
    certs.mkdir()
    authority(made, "root", "/O=Example/CN=Root")
    authority(made, "nodes", "/O=Example/CN=Nodes", parent="root")
    authority(made, "users", "/O=Example/CN=Users", parent="root", days=5)
    cert(certs, "node", HOST, "--tls-ca", str(made / "nodes.crt"))
    cert(certs, "user", "root", "--tls-users-ca", str(made / "users.crt"))
    cert(made, "node", HOST, "--tls-ca", str(made / "users.crt"))
    copy(tmp_path, "made/node", "certs/user.false", "crt", "key")
    for file in ("ca", "users-ca"):
        copy(tmp_path, "made/root", f"certs/{file}", "crt")
    return certs


def test_a_shared_root_is_reported_until_the_nodes_trust_their_issuer_alone(issuers: Path, tmp_path: Path) -> None:
    def warnings() -> dict[str, str]:
        return {it["kind"]: it["message"] for it in cluster.ask("health", "--wait")["warnings"]}

    assert "can issue a node's" in cert_json(issuers, "check")[-1]["warnings"][0]
    cluster = SecureCluster(tmp_path, issuers)
    with started(cluster):
        assert cluster.ask("--user", "false", "whoami")["user"] == "node"
        assert "users' authority can issue" in cluster.nodes[1].log.read_text()
        assert "on stores 1, 2, 3, the users' authority can issue a node's" in warnings()["shared_authority"]

        copy(tmp_path, "made/nodes", "certs/ca", "crt")
        wait_for("the nodes to reload", lambda: "shared_authority" not in warnings(), interval=0.5)
        with pytest.raises(CommandFailed, match="CW-TLS-UNTRUSTED"):
            cluster.ask("--user", "false", "whoami")
        for version in VERSIONS:
            probe(cluster, version, version, user_files(issuers, "root"))
        with tikv.RawClient(cluster.endpoints.split(","), tls=tikv.TLSConfig(**user_files(issuers, "root"))) as client:
            client.put(b"python", b"value")

        (listed, *_) = (it for it in cert_json(issuers, "list") if it["name"] == "root")
        assert (datetime.fromisoformat(listed["expires"]) - datetime.now(UTC)).days == 4
        assert (listed["expires_with"], cluster.ask("whoami")["expires"]) == ("Users", listed["expires"])
        assert f"user root expires in 4 days ({listed['expires']}), with its" in warnings()["certificate_expiring"]


def test_a_renewal_does_not_replace_another_owners_certificate(tmp_path: Path) -> None:
    root = user_files(issue(tmp_path), "root")
    flags = ("--renew", "--tls-cert", root["cert"], "--tls-key", root["key"])
    before = Path(root["cert"]).read_text()
    for other in (("user", "alice"), ("node", HOST)):
        with pytest.raises(CommandFailed, match="would replace"):
            cert(tmp_path, *other, *flags)
    assert Path(root["cert"]).read_text() == before
    cert(tmp_path, "user", "root", *flags)
    assert Path(root["cert"]).read_text() != before
