"""Single requests of TiKV's protocol, without a client library's paging and retries."""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from threading import Event
from typing import Any, Literal

import grpc

from harness.markdown import REPOSITORY

# grpc compiles the files that it finds on the module path.
sys.path.append(str(REPOSITORY / "proto"))
kvrpcpb, tikvpb, pdpb = (grpc.protos(f"{name}.proto") for name in ("kvrpcpb", "tikvpb", "pdpb"))

Api = Literal["raw", "txn"]
Transport = Literal["unary", "batch"]


def connect(address: str) -> Any:
    """Open a connection that no other channel shares."""
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    return grpc.insecure_channel(address, options)


def unary(channel: Any, method: str, request: Any, response_type: Any) -> Any:
    return channel.unary_unary(method, type(request).SerializeToString, response_type.FromString)(request)


def timestamp(address: str, cluster_id: int) -> int:
    with connect(address) as channel:
        call = channel.stream_stream("/pdpb.PD/Tso", pdpb.TsoRequest.SerializeToString, pdpb.TsoResponse.FromString)
        answer = next(call(iter([pdpb.TsoRequest(header={"cluster_id": cluster_id}, count=1)])))
        return int(answer.timestamp.physical << 18 | answer.timestamp.logical)


def context(described: Any) -> dict[str, object]:
    """Return the request context for the leader of a range, as `cribwork ranges` describes it."""
    (peer,) = (replica for replica in described["replicas"] if replica["store"] == described["leader_store"])
    return {
        "region_id": described["id"],
        "region_epoch": {"conf_ver": described["conf_ver"], "version": described["version"]},
        "peer": {"id": peer["id"], "store_id": peer["store"]},
    }


@dataclass(frozen=True)
class Scan:
    """One scan request."""

    api: Api
    transport: Transport
    request: Any

    def send(self, channel: Any, closed: Event) -> Any:
        """Send the request, and return the stream of its answer. gRPC reads an answer only when `receive` asks."""
        if self.transport == "unary":
            method = "/tikvpb.Tikv/RawScan" if self.api == "raw" else "/tikvpb.Tikv/KvScan"
            return channel.unary_stream(method)(self.request.SerializeToString())
        command = {"RawScan" if self.api == "raw" else "Scan": self.request}

        def messages() -> Iterator[bytes]:
            yield tikvpb.BatchCommandsRequest(requests=[command], request_ids=[1]).SerializeToString()
            closed.wait()

        return channel.stream_stream("/tikvpb.Tikv/BatchCommands")(messages())

    def receive(self, stream: Any) -> tuple[Any, Any]:
        """Return the answer's region error and its rows."""
        if self.transport == "unary":
            answer = (kvrpcpb.RawScanResponse if self.api == "raw" else kvrpcpb.ScanResponse).FromString(next(stream))
        else:
            # A message without responses carries health feedback only.
            batches = map(tikvpb.BatchCommandsResponse.FromString, stream)
            (response,) = next(batch.responses for batch in batches if batch.responses)
            answer = response.RawScan if self.api == "raw" else response.Scan
        return answer.region_error, answer.kvs if self.api == "raw" else answer.pairs
