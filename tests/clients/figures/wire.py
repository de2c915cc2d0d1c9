"""Single scan requests, without a client library's paging and retries."""

from collections.abc import Iterator
from dataclasses import dataclass
from threading import Event
from typing import Any, Literal

from harness.rpc import kvrpcpb, tikvpb

Api = Literal["raw", "txn"]
Transport = Literal["unary", "batch"]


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
