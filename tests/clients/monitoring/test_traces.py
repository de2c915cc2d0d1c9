"""The slow-request log, and traces as a receiver with OpenTelemetry's own message definitions decodes them."""

import json
import os
import signal
import threading
import time
import tomllib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness.cluster import Cluster, started
from harness.etcd import Endpoints, Gateway
from harness.ports import free_address
from harness.process import run
from harness.rpc import connect, context, kvrpcpb
from harness.wait import PATIENCE, wait_for

MARKER = b"planted-marker"
PARENT_SPAN = "00000000000000ab"


class Receiver(ThreadingHTTPServer):
    """An OTLP/HTTP receiver. While `responding` is clear, it leaves requests unanswered."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.bodies: list[bytes] = []
        self.status = 200
        self.responding = threading.Event()
        self.responding.set()

    def batches(self) -> list[Any]:
        return [batch for body in self.bodies for batch in ExportTraceServiceRequest.FromString(body).resource_spans]

    def spans(self, **fields: object) -> list[Any]:
        spans = (span for batch in self.batches() for scope in batch.scope_spans for span in scope.spans)
        return [span for span in spans if all(getattr(span, name) == value for name, value in fields.items())]

    def first(self, **fields: object) -> Any:
        wait_for(f"a span with {fields}", lambda: self.spans(**fields))
        return self.spans(**fields)[0]


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        if not self.server.responding.is_set():
            self.server.responding.wait()
            return
        self.send_response_only(self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()


class Node(Cluster):
    """A cluster of one node with one range."""

    def call(self, method: str, message: str, traceparent: str = "", **fields: object) -> Any:
        request, response = (getattr(kvrpcpb, message + suffix) for suffix in ("Request", "Response"))
        with connect(self.addresses[1]) as channel:
            send = channel.unary_unary(f"/tikvpb.Tikv/{method}", request.SerializeToString, response.FromString)
            metadata = [("traceparent", traceparent)] if traceparent else []
            answer = send(request(context=context(self.range_of(MARKER)), **fields), PATIENCE, metadata)
        assert not answer.HasField("region_error")
        return answer

    def put(self, traceparent: str = "") -> None:
        assert not self.call("RawPut", "RawPut", traceparent, key=MARKER, value=MARKER).error

    def lock(self, start_ts: int, wait_ms: int) -> Any:
        return self.call(
            "KvPessimisticLock",
            "PessimisticLock",
            mutations=[{"op": "PessimisticLock", "key": MARKER}],
            primary_lock=MARKER,
            start_version=start_ts,
            for_update_ts=start_ts,
            lock_ttl=600_000,
            wait_timeout=wait_ms,
        )

    def counter(self, name: str) -> int:
        with closing(HTTPConnection(self._http[1], timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"cribwork_{name}_total "))


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.responding.set()
        server.shutdown()


@contextmanager
def exporting(directory: Path, receiver: Receiver, sample: float, *more: str) -> Iterator[Node]:
    node = Node(directory, stores=[1])
    flags = ["--trace-endpoint", f"http://127.0.0.1:{receiver.server_port}", "--trace-sample", str(sample)]
    with started(node, flags=[*flags, *more, "--log-format", "json", "--redact", "true"]):
        yield node


def attributes(owner: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in owner.attributes}


def nanoseconds(span: Any) -> int:
    return int(span.end_time_unix_nano - span.start_time_unix_nano)


def test_a_request_joins_the_trace_of_its_client(tmp_path: Path, receiver: Receiver) -> None:
    with exporting(tmp_path, receiver, sample=1) as node:
        node.put(f"00-{1:032x}-{PARENT_SPAN}-01")
        put = receiver.first(name="raw_put")
        assert (put.trace_id.hex(), put.parent_span_id.hex()) == (f"{1:032x}", PARENT_SPAN)
        assert (put.kind, attributes(put)["cribwork.outcome"]) == (put.SPAN_KIND_SERVER, "ok")
        assert attributes(put)["cribwork.range"] == str(node.range_of(MARKER)["id"])
        stages = receiver.spans(parent_span_id=put.span_id, trace_id=put.trace_id)
        assert [stage.name for stage in stages] == ["evaluation", "replication", "apply"]
        assert sum(map(nanoseconds, stages)) == nanoseconds(put)
        resource = attributes(receiver.batches()[0].resource)
        assert (resource["service.name"], resource["service.instance.id"]) == ("cribwork", node.addresses[1])

        malformed = f"00-{1:032x}-{PARENT_SPAN}-zz"
        assert node.call("RawGet", "RawGet", malformed, key=MARKER).value == MARKER
        get = receiver.first(name="raw_get")
        assert get.trace_id != put.trace_id
        assert not get.parent_span_id
        wait_for("both traces to be counted", lambda: node.counter("traces_exported") >= 2)
    assert MARKER not in b"".join(receiver.bodies)


def test_an_etcd_call_is_traced_and_logged(tmp_path: Path, receiver: Receiver) -> None:
    address = free_address()
    with exporting(tmp_path, receiver, 0, "--etcd-listen", address) as node, connect(address) as channel:
        port = Gateway(Endpoints((address,)))
        wait_for("the namespace", port.is_healthy)
        metadata = [("traceparent", f"00-{1:032x}-{PARENT_SPAN}-01")]
        channel.unary_unary("/etcdserverpb.KV/Put")(bytes([10, len(MARKER)]) + MARKER, PATIENCE, metadata)
        put = receiver.first(name="etcd_put")
        assert (put.parent_span_id.hex(), attributes(put)["cribwork.namespace"]) == (PARENT_SPAN, "default")
        stages = receiver.spans(parent_span_id=put.span_id)
        assert [stage.name for stage in stages] == ["latches", "evaluation", "replication"]
        assert sum(map(nanoseconds, stages)) == nanoseconds(put)

        def is_logged() -> bool:
            port.put(MARKER, bytes(1 << 20))
            return '"call":"etcd_put","namespace":"default"' in node.nodes[1].output()

        node.ask("config", "set", "slow_request", "1ms")
        wait_for("a slow put", is_logged, interval=0.5)
        assert MARKER.decode() not in node.nodes[1].output()
    assert MARKER not in b"".join(receiver.bodies)


def test_a_slow_request_is_logged_and_exported_without_its_key(tmp_path: Path, receiver: Receiver) -> None:
    with exporting(tmp_path, receiver, sample=0) as node:
        holder = time.time_ns() // 1_000_000 << 18
        assert not node.lock(holder, wait_ms=-1).errors
        assert node.lock(holder + 1, wait_ms=700).errors[0].locked.lock_version == holder

        wait = receiver.first(name="lock_wait")
        request = receiver.first(span_id=wait.parent_span_id)
        assert (request.status.code, request.status.message) == (request.status.STATUS_CODE_ERROR, "locked")
        assert attributes(request)["cribwork.start_ts"] == str(holder + 1)
        assert all(attributes(span)["cribwork.slow"] for span in receiver.spans(kind=request.kind))

        wait_for("the log line", lambda: f'"start_ts":"{holder + 1}"' in node.nodes[1].output())
        log = node.nodes[1].output()
        line = [json.loads(line)["fields"] for line in log.splitlines() if '"slow request"' in line][-1]
        assert (line["call"], line["outcome"], line["start_ts"]) == ("kv_pessimistic_lock", "locked", str(holder + 1))
        assert line["lock_wait_ms"] == nanoseconds(wait) // 1000 / 1000
        assert line["key"].endswith(f":{len(MARKER)}>")
        assert MARKER not in log.encode() + b"".join(receiver.bodies)

        def is_slow(wait_ms: int) -> bool:
            before = node.counter("kv_slow_requests")
            node.lock(holder + 1, wait_ms)
            return node.counter("kv_slow_requests") > before

        node.ask("config", "set", "slow_request", "0s")
        wait_for("the log to be off", lambda: not is_slow(600))
        node.ask("config", "set", "slow_request", "10ms")
        wait_for("the lower threshold", lambda: is_slow(20))


def test_a_failing_collector_costs_only_traces(tmp_path: Path, receiver: Receiver) -> None:
    with exporting(tmp_path, receiver, sample=1) as node:
        receiver.status = 400
        node.put()
        wait_for("the warning", lambda: "dropping traces" in node.nodes[1].output())
        assert node.counter("traces_dropped") > 0

        receiver.status = 200
        node.put()
        wait_for("the export to resume", lambda: node.counter("traces_exported"))

        receiver.responding.clear()
        node.call("RawGet", "RawGet", key=MARKER)
        receiver.first(name="raw_get")
        node.put()
        with node.nodes.pop(1) as process:
            process.send(signal.SIGTERM)
            assert "panicked" not in process.finish()


@pytest.mark.parametrize(
    ("flag", "value", "cause"),
    [
        ("--trace-endpoint", "127.0.0.1:4318", "must begin with http://"),
        ("--trace-endpoint", "http://user:secret@127.0.0.1", "OTEL_EXPORTER_OTLP_HEADERS"),
        ("--trace-sample", "2", "from 0 to 1"),
        ("--trace-sample", "NaN", "from 0 to 1"),
    ],
)
def test_a_bad_setting_is_refused(tmp_path: Path, flag: str, value: str, cause: str) -> None:
    output = run([os.environ["CRIBWORK"], "start", "--print-config", flag, value], tmp_path / "log", status=os.EX_USAGE)
    assert cause in output
    assert flag in output
    assert "secret" not in output


def test_a_flag_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('[trace]\nendpoint = "http://127.0.0.1:4318"\nsample = 1\n')
    command = [os.environ["CRIBWORK"], "start", "--print-config", "--config", str(file), "--trace-sample", "0.5"]
    printed = tomllib.loads(run(command, tmp_path / "log"))
    assert printed["trace"] == {"endpoint": "http://127.0.0.1:4318", "sample": 0.5}
