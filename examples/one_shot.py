#!/usr/bin/env python3
"""Moves an amount from one key to another, exactly once, with one gRPC call to any node.

Needs `pip install grpcio-tools`, which compiles the proto file at run time.
"""

import argparse
import sys
import time
import uuid
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from typing import Any

import grpc

sys.path.append(str(Path(__file__).resolve().parents[1] / "proto"))
messages, services = grpc.protos_and_services("cribwork/coordinator.proto")

# After any other status, the same request would fail again.
TRANSIENT = {"ABORTED", "CANCELLED", "DEADLINE_EXCEEDED", "INTERNAL", "RESOURCE_EXHAUSTED", "UNAVAILABLE", "UNKNOWN"}
# In seconds. A node tries for 10, and may need as many again to learn the outcome.
CALL_TIMEOUT = 25
PATIENCE = 120


def connect(endpoints: str) -> list[Any]:
    return [services.CoordinatorStub(grpc.insecure_channel(address)) for address in endpoints.split(",")]


def apply(nodes: Sequence[Any], request: Any) -> Any:
    """Call one node after another until one responds. The request's receipt keeps it from being applied twice."""
    deadline = time.monotonic() + PATIENCE
    turns = cycle(nodes)
    while True:
        try:
            return next(turns).Apply(request, timeout=CALL_TIMEOUT)
        except grpc.RpcError as error:
            if error.code().name not in TRANSIENT or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def transfer(source: bytes, target: bytes, amount: int, receipt: bytes) -> Any:
    return messages.ApplyRequest(
        conditions=[{"key": source, "at_least": amount}],
        changes=[{"key": source, "add": -amount}, {"key": target, "add": amount}],
        receipt=receipt,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=str.encode)
    parser.add_argument("target", type=str.encode)
    parser.add_argument("amount", type=int)
    parser.add_argument("--receipt", type=str.encode, default=f"receipts/{uuid.uuid4()}", help="default: a new key")
    parser.add_argument("--endpoints", default="127.0.0.1:20160", help="gRPC addresses of the cluster")
    arguments = parser.parse_args()

    request = transfer(arguments.source, arguments.target, arguments.amount, arguments.receipt)
    try:
        response = apply(connect(arguments.endpoints), request)
    except grpc.RpcError as error:
        code = dict(error.trailing_metadata() or ()).get("cribwork-code", error.code().name)
        sys.exit(f"{code}: {error.details()}")
    if response.HasField("unmet"):
        sys.exit(f"{response.unmet.found.key.decode()} has less than {arguments.amount}")
    if response.repeated:
        print(f"already applied at {response.applied.commit_ts}")
    for state in response.applied.keys:
        print(f"{state.key.decode()} = {int(state.value)}")


if __name__ == "__main__":
    main()
