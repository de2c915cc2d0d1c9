"""Calls of TiKV's protocol, without a client library."""

import sys
from typing import Any

import grpc

from harness.markdown import REPOSITORY

# grpc compiles the files that it finds on the module path.
sys.path.append(str(REPOSITORY / "proto"))
kvrpcpb, tikvpb, pdpb = (grpc.protos(f"{name}.proto") for name in ("kvrpcpb", "tikvpb", "pdpb"))


def connect(address: str) -> Any:
    """Open a connection that no other channel shares."""
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    return grpc.insecure_channel(address, [*options, ("grpc.enable_http_proxy", 0)])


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
