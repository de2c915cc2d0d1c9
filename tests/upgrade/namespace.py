"""Known data in an etcd namespace, written through the JSON gateway."""

from base64 import b64encode
from typing import Any

from console.web import Web
from dataset import LONG_TTL_S, expect, value_of
from harness.wait import wait_for


def encoded(data: bytes) -> str:
    return b64encode(data).decode()


class Namespace:
    """Writes to a new namespace, and works out what it must hold by etcd's rules."""

    def __init__(self, address: str) -> None:
        self._web = Web(f"http://{address}")
        self._revision, self._compacted = 1, 0
        self._pairs: dict[str, Any] = {}
        self._events: list[Any] = []
        self._leases: list[int] = []
        wait_for("the namespace", lambda: self._web.post("/v3/kv/range", {"key": encoded(b"a")}).status == 200)

    def expected(self) -> dict[str, Any]:
        """Return all events so far, and the leases. An event of version 0 is a deletion."""
        return {
            "revision": self._revision,
            "compacted": self._compacted,
            "events": list(self._events),
            "leases": [{"id": lease, "ttl": LONG_TTL_S} for lease in self._leases],
        }

    def write(self, tag: str) -> None:
        """Write five revisions: new keys, a replaced one, a deletion, a key with a lease, and a key created again."""
        self._commit(["/shared", f"/{tag}/gone", f"/{tag}/back"], [])
        self._commit(["/shared"], [f"/{tag}/back"])
        self._commit([], [f"/{tag}/gone"])
        self._leases.append(1000 + self._revision)
        self._call("lease/grant", ID=self._leases[-1], TTL=LONG_TTL_S)
        self._commit([f"/{tag}/leased"], [], self._leases[-1])
        self._commit([f"/{tag}/back"], [])

    def compact(self, revision: int) -> None:
        self._call("kv/compaction", revision=revision)
        self._compacted = revision

    def _commit(self, puts: list[str], deletions: list[str], lease: int = 0) -> None:
        self._revision += 1
        operations: list[object] = []
        for key in puts:
            value = value_of(key, self._revision)
            operations.append({"request_put": {"key": encoded(key.encode()), "value": encoded(value), "lease": lease}})
            before = self._pairs.get(key, {"create_revision": self._revision, "version": 0})
            self._pairs[key] = self._add_event(key, value, before["create_revision"], before["version"] + 1, lease)
        for key in deletions:
            operations.append({"request_delete_range": {"key": encoded(key.encode())}})
            del self._pairs[key]
            self._add_event(key)
        expect("the revision", int(self._call("kv/txn", success=operations)["header"]["revision"]), self._revision)

    def _add_event(self, key: str, value: bytes = b"", created: int = 0, version: int = 0, lease: int = 0) -> Any:
        revisions = {"create_revision": created, "mod_revision": self._revision}
        self._events.append({"key": key, "value_hex": value.hex(), **revisions, "version": version, "lease": lease})
        return self._events[-1]

    def _call(self, route: str, **body: object) -> Any:
        reply = self._web.post(f"/v3/{route}", body)
        expect(f"the status of {route} with {reply.body!r}", reply.status, 200)
        return reply.json()
