"""The gRPC interface of a running node: its RPCs, messages and enums, from reflection or from the proto files."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, empty_pb2, unknown_fields

from harness import rpc
from harness.wait import PATIENCE

REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
# Served, but not described by the reflection service.
UNDESCRIBED = (
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
)
# Field numbers in ServerReflectionRequest and ServerReflectionResponse.
FILE_BY_NAME, FILE_BY_SYMBOL, LIST_SERVICES = 3, 4, 7
FILES, SERVICES = 4, 6


def wire(address: str) -> Iterator[str]:
    with rpc.connect(address) as channel:
        yield from (f"rpc {method}" for method in UNDESCRIBED if _is_served(channel, method))
        for file in _files(channel):
            yield from _described(channel, file)


def etcd_wire(address: str, etcd_address: str, sources: Path, directory: Path) -> Iterator[str]:
    """Yield what proto/etcd defines. Reflection omits it, because the gRPC port has a subset under the same names."""
    root, compiled = sources.resolve() / "proto", directory / "etcd.descriptors"
    compiler = [sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={root}", f"--descriptor_set_out={compiled}"]
    subprocess.run([*compiler, *root.glob("etcd/*.proto")], check=True)
    with rpc.connect(address) as channel, rpc.connect(etcd_address) as etcd_channel:
        for file in descriptor_pb2.FileDescriptorSet.FromString(compiled.read_bytes()).file:
            if file.package.startswith("cribwork."):
                yield from _described(channel, file)
            else:
                yield from (item.replace(" ", " etcd ", 1) for item in _described(etcd_channel, file))


def _described(channel: Any, file: Any) -> Iterator[str]:
    yield from _types(file.package, file.message_type, file.enum_type)
    for service in file.service:
        for method in service.method:
            path = f"/{file.package}.{service.name}/{method.name}"
            request = "stream " * method.client_streaming + method.input_type[1:]
            response = "stream " * method.server_streaming + method.output_type[1:]
            if _is_served(channel, path):
                yield f"rpc {path}({request}) returns ({response})"


def _is_served(channel: Any, method: str) -> bool:
    """Send a request that cannot be decoded, so that it has no effect. Only an unknown method is UNIMPLEMENTED."""
    call = channel.stream_stream(method)(iter([b"\xff"]), timeout=PATIENCE)
    try:
        next(call, None)
    except grpc.RpcError as error:
        return bool(error.code() != grpc.StatusCode.UNIMPLEMENTED)
    call.cancel()
    return True


def _files(channel: Any) -> list[Any]:
    """Return the descriptors of the files that define the services, and of all that they import."""

    def ask(question: int, argument: str, answer: int) -> list[bytes]:
        request = bytes([question << 3 | 2, len(argument)]) + argument.encode()
        (response,) = channel.stream_stream(REFLECTION)(iter([request]), timeout=PATIENCE)
        return _values(_values(response, answer)[0], 1)

    services = [_values(service, 1)[0].decode() for service in ask(LIST_SERVICES, "", SERVICES)]
    pending = [(FILE_BY_SYMBOL, service) for service in services]
    files = {}
    while pending:
        for file in map(descriptor_pb2.FileDescriptorProto.FromString, ask(*pending.pop(), FILES)):
            files[file.name] = file
            pending += [(FILE_BY_NAME, name) for name in file.dependency if name not in files]
    return list(files.values())


def _values(message: bytes, number: int) -> list[bytes]:
    """Return the values of a length-delimited field, without the message's schema."""
    fields = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(message))
    return [fields[index].data for index in range(len(fields)) if fields[index].field_number == number]


def _types(scope: str, messages: Any, enums: Any) -> Iterator[str]:
    for enum in enums:
        yield from (f"enum {scope}.{enum.name}.{value.name} = {value.number}" for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        for field in message.field:
            kind = field.type_name[1:] or field.Type.Name(field.type).removeprefix("TYPE_").lower()
            label = "repeated " * (field.label == field.LABEL_REPEATED)
            group = f" in {message.oneof_decl[field.oneof_index].name}" if field.HasField("oneof_index") else ""
            yield f"field {name}.{field.name} = {field.number}: {label}{kind}{group}"
        yield from _types(name, message.nested_type, message.enum_type)
