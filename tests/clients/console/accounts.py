"""A cluster whose users have certificates and passwords."""

from collections.abc import Sequence
from pathlib import Path

from console.web import Web
from harness.ports import free_address
from tls.secure import SecureCluster, cert, issue


class AccountsCluster(SecureCluster):
    """Store 1 has an etcd port, because passwords are set there."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, issue(directory / "certs"))
        self._etcd = free_address()

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*flags, "--etcd-listen", self._etcd] if store == 1 else flags)

    def certify(self, user: str) -> None:
        cert(self.directory / "certs", "user", user)

    def add_account(self, user: str, *rights: str) -> None:
        self.certify(user)
        self.add_user(user)
        for right in rights:
            self.ask("role", "grant", user, right)

    def set_password(self, user: str, password: str) -> None:
        gateway = Web(f"https://{self._etcd}", self.certs, "root")
        reply = gateway.post("/v3/auth/user/changepw", {"name": user, "password": password})
        assert reply.status == 200, reply

    def link(self, user: str) -> str:
        """Return a login link of the first store that is up."""
        return str(self.ask("--user", user, "console")["url"])
