"""Known data of every kind: written with single requests, so that locks can be left behind, and checked later."""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from harness import rpc
from harness.cluster import Cluster
from harness.wait import wait_for

# Keys have at most 8 bytes, as Cluster.range_of needs, and begin with one of these. Each prefix has its own range.
PREFIXES = ("d/a", "d/b", "d/c")
END = "d/d"
LONG_TTL_S = 100 * 365 * 86_400
LOCK_TTL_MS = 1000

# The writes of a transaction: for each key the version of its value, or None to delete it.
Versions = Mapping[str, int | None]


@dataclass
class RawRow:
    family: str
    key: str
    value_hex: str
    # Unix seconds, or 0 for never.
    expires: int


@dataclass(order=True)
class Change:
    """A committed write. Changes sort as a feed delivers them."""

    commit_ts: int
    start_ts: int
    key: str
    # None for a deletion.
    value_hex: str | None


@dataclass
class Expected:
    """What a reader must find. Values are hexadecimal."""

    raw: list[RawRow] = field(default_factory=list)
    # Raw keys that were deleted or have expired.
    raw_absent: list[str] = field(default_factory=list)
    # The rows of transactions, once the leftover locks are resolved.
    txn: dict[str, str] = field(default_factory=dict)
    # The start timestamps of unfinished transactions, with the number of locks of each.
    locks: list[tuple[int, int]] = field(default_factory=list)
    # The rows of transactions at an earlier timestamp.
    history_ts: int = 0
    history: dict[str, str] = field(default_factory=dict)


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"{what}: found {found!r}, expected {wanted!r}")


def value_of(key: str, version: int) -> bytes:
    """Return a binary value. In the last range it is too long to be stored inside a commit record."""
    return f"{key}#{version}".encode() + b"\x00\xff" * (150 if key.startswith(PREFIXES[-1]) else 1)


def keys(name: str) -> list[str]:
    """Return one key in each range."""
    return [prefix + name for prefix in PREFIXES]


class Dataset:
    """Writes the data to a cluster, and remembers it in `expected`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.expected = Expected()
        self.changes: list[Change] = []
        self._cluster_id = int(cluster.ask("status")["cluster_id"])
        cluster.split(*(prefix.encode() for prefix in (*PREFIXES, END)))

    def write(self, tag: str) -> None:
        """Write one of everything, under keys that contain `tag`, a single character."""
        self._write_raw(tag)
        self._commit(dict.fromkeys(keys(f"{tag}put") + keys(f"{tag}del"), 1))
        self.expected.history_ts, self.expected.history = self.timestamp(), dict(self.expected.txn)
        self._commit(dict.fromkeys(keys(f"{tag}put"), 2) | dict.fromkeys(keys(f"{tag}del"), None))

    def revise(self, tag: str) -> None:
        """Delete one of the transactional keys of `write(tag)`, and replace the others."""
        first, *others = keys(f"{tag}put")
        self._commit({first: None} | dict.fromkeys(others, 4))

    def leave_locks(self, tag: str) -> None:
        """Abandon four transactions, as clients do that die at different steps. Call it after `write(tag)`."""
        # The primary key is committed, so a reader must commit the others.
        decided = dict.fromkeys(keys(f"{tag}dec"), 1)
        self.expected.locks.append((self._commit(decided, only_primary=True), len(decided) - 1))
        # Nothing is committed, so a reader must roll it back and see the earlier values.
        undecided = dict.fromkeys(keys(f"{tag}put"), 3)
        self.expected.locks.append((self._prewrite(undecided), len(undecided)))
        # An async commit is decided once all its keys are locked.
        locked = dict.fromkeys(keys(f"{tag}asy"), 1)
        self.expected.locks.append((self._prewrite(locked, async_commit=True), len(locked)))
        key, start = keys(f"{tag}pes")[0], self.timestamp()
        fields = {"primary_lock": key.encode(), "start_version": start, "for_update_ts": start, "lock_ttl": LOCK_TTL_MS}
        self._call("KvPessimisticLock", key, mutations=[{"op": "PessimisticLock", "key": key.encode()}], **fields)
        self.expected.locks.append((start, 1))

    def hold_lock(self, key: str) -> None:
        """Lock a key for an hour, so that other transactions fail on it. `expected` does not record this."""
        start = self.timestamp()
        fields = {"primary_lock": key.encode(), "start_version": start, "lock_ttl": 3_600_000}
        self._call("KvPrewrite", key, mutations=[{"op": "Put", "key": key.encode(), "value": b"held"}], **fields)

    def check_locks(self) -> None:
        for start, count in self.expected.locks:
            expect(f"locks of transaction {start}", self.cluster.ask("txn", "show", start)["locked"], count)

    def check_rows(self, binary: str) -> None:
        """Read everything, the transactions with the client in `binary`. This resolves the leftover locks."""
        for row in self.expected.raw:
            address = {"key": row.key.encode(), "cf": row.family}
            expect(f"raw {row.key}", self._call("RawGet", row.key, **address).value.hex(), row.value_hex)
            ttl = self._call("RawGetKeyTTL", row.key, **address).ttl
            if abs((ttl and time.time() + ttl) - row.expires) > 60:
                raise AssertionError(f"raw {row.key} has a TTL of {ttl} s, but expires at {row.expires}")
        for key in self.expected.raw_absent:
            expect(f"absence of raw {key}", self._call("RawGet", key, key=key.encode()).not_found, True)
        rows = self.cluster.ask("txn", "scan", PREFIXES[0], END, "--limit", 10_000, binary=binary)
        expect("rows of transactions", {row["key"]: row["value_hex"] for row in rows}, self.expected.txn)

    def _write_raw(self, tag: str) -> None:
        def put(key: str, family: str = "default", ttl: int = 0) -> RawRow:
            self._call("RawPut", key, key=key.encode(), value=value_of(key, 0), cf=family, ttl=ttl)
            return RawRow(family, key, value_of(key, 0).hex(), ttl and int(time.time()) + ttl)

        for key, family in zip(keys(f"{tag}cf"), ("lock", "write", "lock"), strict=True):
            self.expected.raw.append(put(key, family))
        self.expected.raw += [put(key) for key in keys(f"{tag}put")]
        self.expected.raw += [put(key, ttl=LONG_TTL_S) for key in keys(f"{tag}ttl")]
        self.expected.raw_absent += [put(key, ttl=1).key for key in keys(f"{tag}exp")]
        for key in keys(f"{tag}del"):
            self._call("RawDelete", put(key).key, key=key.encode())
            self.expected.raw_absent.append(key)

    def _prewrite(self, versions: Versions, async_commit: bool = False) -> int:
        """Lock the keys, and return the start timestamp. The first key is the primary."""
        start, commit = self.timestamp(), 0
        primary, *others = (key.encode() for key in versions)
        for key, version in versions.items():
            change = {"op": "Del"} if version is None else {"op": "Put", "value": value_of(key, version)}
            answer = self._call(
                "KvPrewrite",
                key,
                mutations=[{"key": key.encode(), **change}],
                primary_lock=primary,
                start_version=start,
                lock_ttl=LOCK_TTL_MS,
                use_async_commit=async_commit,
                secondaries=others if async_commit and key.encode() == primary else [],
            )
            commit = max(commit, answer.min_commit_ts)
        if async_commit:
            self._remember(versions, start, commit)
        return start

    def _commit(self, versions: Versions, only_primary: bool = False) -> int:
        start = self._prewrite(versions)
        commit = self.timestamp()
        for key in list(versions)[: 1 if only_primary else None]:
            self._call("KvCommit", key, keys=[key.encode()], start_version=start, commit_version=commit)
        self._remember(versions, start, commit)
        return start

    def _remember(self, versions: Versions, start: int, commit: int) -> None:
        for key, version in versions.items():
            if version is None:
                del self.expected.txn[key]
            else:
                self.expected.txn[key] = value_of(key, version).hex()
            self.changes.append(Change(commit, start, key, self.expected.txn.get(key)))

    def timestamp(self) -> int:
        return rpc.timestamp(self.cluster.addresses[self.cluster.placement_leader()], self._cluster_id)

    def _call(self, method: str, routed_by: str, /, **fields: object) -> Any:
        """Send a request to the leader of a key's range, again after a routing error, and return the answer."""
        name = method.removeprefix("Kv")
        request_type, response_type = (getattr(rpc.kvrpcpb, name + kind) for kind in ("Request", "Response"))
        answers = []

        def served() -> bool:
            described = self.cluster.range_of(routed_by.encode())
            if not described["leader_store"]:
                return False
            request = request_type(context=rpc.context(described), **fields)
            with rpc.connect(self.cluster.addresses[described["leader_store"]]) as channel:
                answers.append(rpc.unary(channel, f"/tikvpb.Tikv/{method}", request, response_type))
            return not answers[-1].HasField("region_error")

        wait_for(f"{method} of {routed_by} to be served", served)
        if any(described.name in ("error", "errors") for described, _ in answers[-1].ListFields()):
            raise AssertionError(f"{method} of {routed_by} failed: {answers[-1]}")
        return answers[-1]
