"""A read-only stand-in for TiKV, with the behaviour in which TiKV's sources differ from Cribwork.

PD and the store have separate ports, a scan carries no TTLs, a read below the GC safe point succeeds, and a store
without TTLs must not be asked for one. Every call that it does not know is recorded as a fault.
"""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from harness.rpc import kvrpcpb, pdpb, tikvpb
from harness.wait import PATIENCE

HEADER = {"cluster_id": 7}
PEER = {"id": 9, "store_id": 1}
SPLIT = b"k05"
# The memcomparable encoding of SPLIT.
BOUND = SPLIT + bytes(5) + b"\xfa"
REFUSAL = "Error(ApiVersionNotMatched { cmd: get, storage_api_version: V1ttl, req_api_version: V1 })"
V2_REFUSAL = 'Error(InvalidKeyRangeMode { cmd: scan, storage_api_version: V2, range: (Some("00"), None) })'


class StandIn:
    """Two regions on one store. `rows` may be replaced; a timestamp keeps the rows from when it was issued."""

    def __init__(self, rows: dict[bytes, bytes], credentials: Any = None, compression: Any = None) -> None:
        self.rows = rows
        # None if the store has no TTLs.
        self.ttls: dict[bytes, int] | None = None
        # Before version 6, a store with TTLs may serve transactions.
        self.version = "8.5.0"
        # The status with which the store refuses its stream, if it does.
        self.refusal: Any = None
        self.has_api_v2 = False
        self.has_commits = False
        self.safe_point = 0
        self.faults: list[str] = []
        self.scanned: list[bytes] = []
        # Scans of the second region wait for this.
        self.proceed = threading.Event()
        self.proceed.set()
        self._snapshots: dict[int, dict[bytes, bytes]] = {}
        # PD compresses nothing.
        self._servers = [grpc.server(ThreadPoolExecutor(16), [self], compression=it) for it in (None, compression)]
        self.address, self.store = (serve(it, credentials) for it in self._servers)

    def close(self) -> None:
        self.proceed.set()
        for server in self._servers:
            server.stop(None)
        assert not self.faults, self.faults

    def service(self, call: Any) -> Any:
        name = call.method.rsplit("/", 1)[1]
        member = {"member_id": 1, "client_urls": [f"http://{self.address}"]}
        unary: dict[str, Callable[[Any], dict[str, Any]]] = {
            "GetMembers": lambda _: {"members": [member], "leader": member},
            "GetStore": lambda _: {"store": {"id": 1, "address": self.store}},
            "GetAllStores": lambda _: {"stores": [{"id": 1, "version": self.version}]},
            "GetRegion": lambda it: region(it.region_key >= BOUND),
            "GetRegionByID": lambda it: region(it.region_id == 3),
            "ScanRegions": lambda it: {"regions": [region(False), region(True)][it.start_key >= BOUND :]},
            "GetGCSafePoint": lambda _: {"safe_point": self.safe_point},
            "UpdateServiceGCSafePoint": lambda it: {"min_safe_point": it.safe_point},
        }
        if name == "Tso":
            return grpc.stream_stream_rpc_method_handler(self._tso, pdpb.TsoRequest.FromString)
        if name == "BatchCommands":
            return grpc.stream_stream_rpc_method_handler(self._batch, tikvpb.BatchCommandsRequest.FromString)
        if name == "RawGetKeyTTL":
            return grpc.unary_unary_rpc_method_handler(self._ttl, kvrpcpb.RawGetKeyTTLRequest.FromString)
        if name in unary:
            request = getattr(pdpb, f"{name}Request")
            response = getattr(pdpb, f"{name.removesuffix('ByID')}Response")
            return grpc.unary_unary_rpc_method_handler(
                lambda it, _: response(header=HEADER, **unary[name](it)).SerializeToString(), request.FromString
            )
        if call.method == "/grpc.health.v1.Health/Check":
            return grpc.unary_unary_rpc_method_handler(lambda *_: b"\x08\x01")
        if call.method != "/cribwork.admin.Admin/Nodes":
            self.faults.append(call.method)
        return None

    def _tso(self, requests: Iterator[Any], _: object) -> Iterator[bytes]:
        for request in requests:
            physical = max(int(time.time() * 1000), max(self._snapshots, default=0) + 1)
            self._snapshots[physical] = self.rows
            stamp = {"physical": physical, "logical": request.count}
            yield pdpb.TsoResponse(header=HEADER, count=request.count, timestamp=stamp).SerializeToString()

    def _batch(self, batches: Iterator[Any], call: Any) -> Iterator[bytes]:
        if self.refusal:
            call.abort(self.refusal, "not for you")
        for batch in batches:
            responses = [
                {kind.name: self._command(kind.name, it)} for one in batch.requests for kind, it in one.ListFields()
            ]
            yield tikvpb.BatchCommandsResponse(responses=responses, request_ids=batch.request_ids).SerializeToString()

    def _command(self, kind: str, request: Any) -> dict[str, Any]:
        if kind == "Get":
            is_served = self.ttls is None or self.version < "6"
            return {"not_found": True} if is_served else {"error": {"abort": REFUSAL}}
        if kind == "Scan" and self.has_api_v2:
            return {"error": {"abort": V2_REFUSAL}}
        if kind == "Scan" and self.ttls is not None:
            self.scanned.append(request.start_key)
            return {"error": {"abort": REFUSAL}}
        if kind == "Scan":
            return {"pairs": self._scan(self._snapshots[request.version >> 18], request)}
        if kind == "RawScan" and request.cf == "write":
            return {"kvs": [{"key": BOUND + bytes(8), "value": b"P"}] if self.has_commits else []}
        if kind == "RawScan":
            return {"kvs": self._scan(self.rows, request)}
        if kind != "Empty":
            self.faults.append(kind)
        return {}

    def _ttl(self, request: Any, _: object) -> bytes:
        if self.ttls is None:
            self.faults.append("TiKV would have panicked at RawGetKeyTTL")
        ttl = (self.ttls or {}).get(request.key, 0)
        return bytes(kvrpcpb.RawGetKeyTTLResponse(ttl=ttl).SerializeToString())

    def _scan(self, rows: dict[bytes, bytes], request: Any) -> list[dict[str, bytes]]:
        is_second = request.context.region_id == 3
        self.scanned.append(request.start_key)
        if is_second:
            self.proceed.wait(PATIENCE)
        keys = sorted(key for key in rows if (key >= SPLIT) == is_second and key >= request.start_key)
        keys = [key for key in keys if not request.end_key or key < request.end_key]
        return [{"key": key, "value": rows[key]} for key in keys[: request.limit]]


def serve(server: Any, credentials: Any) -> str:
    """Start `server` on a free port, and return its address."""
    port = (
        server.add_secure_port("127.0.0.1:0", credentials) if credentials else server.add_insecure_port("127.0.0.1:0")
    )
    server.start()
    return f"127.0.0.1:{port}"


def region(is_second: bool) -> dict[str, Any]:
    own = {"id": 3, "start_key": BOUND} if is_second else {"id": 2, "end_key": BOUND}
    return {"region": own | {"region_epoch": {"conf_ver": 1, "version": 2}, "peers": [PEER]}, "leader": PEER}
