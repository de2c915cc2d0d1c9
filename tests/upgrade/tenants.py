"""Known data of tenants: a keyspace, and an etcd namespace with its own users."""

from typing import Any

from console.web import Web
from dataset import expect
from harness.cluster import Cluster
from harness.ports import free_address
from harness.wait import wait_for
from interface_cli import has_command
from namespace import encoded

# tests/tests/e2e/released/tenants.rs uses these names too.
KEYSPACE, NAMESPACE = "shop", "tenant"
PASSWORDS = {"root": "only for tests", "carol": "only for tests too"}


def has_tenants(binary: str) -> bool:
    return has_command(binary, "keyspace")


class Tenants:
    """With `flags`, a node serves the namespace."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._web = Web(f"http://{free_address()}")
        self.flags = ["--etcd-namespace", f"{NAMESPACE}={self._web.address}"]
        self._rows: dict[str, dict[str, str]] = {"kv": {}, "txn": {}}

    def create(self) -> None:
        """Create both. The user carol may read /app/a, and not /other. Another keyspace is deleted again."""
        for keyspace in ("deleted", KEYSPACE):
            self.cluster.ask("keyspace", "create", keyspace)
        self.cluster.ask("--keyspace", "deleted", "kv", "put", "a", "1")
        self.cluster.ask("keyspace", "delete", "deleted", "--yes")
        wait_for("the namespace", lambda: self._web.post("/v3/kv/range", {"key": encoded(b"a")}).status == 200)
        self.cluster.ask("etcd", "users", NAMESPACE, "--own")
        for key in (b"/app/a", b"/other"):
            self._call("kv/put", key=encoded(key), value=encoded(b"1"))
        for user, role in (("root", "root"), ("carol", "app")):
            self._call("auth/user/add", name=user, password=PASSWORDS[user])
            self._call("auth/role/add", name=role)
            self._call("auth/user/grant", user=user, role=role)
        permission = {"permType": "READ", "key": encoded(b"/app/"), "range_end": encoded(b"/app0")}
        self._call("auth/role/grant", name="app", perm=permission)
        self._call("auth/enable")

    def write(self, tag: str) -> None:
        """Add a raw and a transactional key to the keyspace, and replace another of each."""
        for api, rows in self._rows.items():
            for key in (f"{api}/{tag}", "shared"):
                rows[key] = f"{api} {tag}"
                self.cluster.ask("--keyspace", KEYSPACE, api, "put", key, rows[key])

    def expected(self) -> dict[str, Any]:
        return {
            "keyspaces": [{key: it[key] for key in ("name", "id")} for it in self.cluster.ask("keyspace", "list")],
            "rows": {api: dict(rows) for api, rows in self._rows.items()},
            "passwords": PASSWORDS,
        }

    def _call(self, route: str, **body: object) -> None:
        reply = self._web.post(f"/v3/{route}", body)
        expect(f"the status of {route} with {reply.body!r}", reply.status, 200)
