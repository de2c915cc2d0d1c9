"""Known users, roles, passwords and revocations."""

from typing import Any

from console.web import Web
from dataset import expect
from harness.cluster import Cluster
from harness.ports import HOST, free_address
from harness.wait import wait_for

# tests/tests/e2e/released/rights.rs tries what these allow, and what they do not.
COMMANDS = (
    "role create app",
    "role grant app write --space txn --prefix app/",
    "role grant app read --space raw --start app/a --end app/m",
    "role grant app read --space etcd --prefix default//1/",
    "role grant app write --space raw --prefix taken/",
    "role revoke app write --space raw --prefix taken/",
    "role create watch",
    "role grant watch monitor",
    "role grant watch hold",
    "user create alice",
    "user grant alice app",
    "user quota alice --rate 5000 --connections 20",
    "user create bob",
    "user grant bob watch",
    "user grant bob app",
    "user revoke bob app",
    "role create deleted",
    "role delete deleted",
    "user create deleted",
    "user delete deleted",
    "cert user lost",
    "cert revoke lost",
    "cert revoke --serial 0123456789abcdef",
)
PASSWORDS = {"alice": "only for tests"}


class Policy:
    """Issues the certificates of one node. With `flags` it has an etcd port, and also admits plaintext clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.certs = cluster.directory / "certs"
        self.etcd = free_address()
        self.flags = ["--certs-dir", str(self.certs), "--tls", "accept", "--etcd-listen", self.etcd]
        for command in ("init", f"node {HOST}", "user root", "user alice"):
            self.ask("cert", *command.split())

    def ask(self, *arguments: str) -> Any:
        """Run a command over TLS, by default as root."""
        return self.cluster.ask(*arguments, "--certs-dir", str(self.certs))

    def write(self) -> None:
        wait_for("the node to report its certificates", lambda: self.ask("nodes")[0]["tls"] == "accept")
        self.ask("config", "set", "tls", "peers")
        for command in COMMANDS:
            self.ask(*command.split())
        gateway = Web(f"https://{self.etcd}", self.certs, "root")
        for name, password in PASSWORDS.items():
            reply = gateway.post("/v3/auth/user/changepw", {"name": name, "password": password})
            expect(f"the status of a new password with {reply.body!r}", reply.status, 200)

    def enforce(self) -> dict[str, Any]:
        """Turn `auth` on, which shuts plaintext clients out, and return the policy."""
        self.ask("config", "set", "auth", "on")
        return {
            "users": self.ask("user", "list"),
            "roles": self.ask("role", "list"),
            "revoked": self.ask("cert", "list", "--revoked"),
            "passwords": PASSWORDS,
        }
