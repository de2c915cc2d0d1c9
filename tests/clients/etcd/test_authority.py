"""Clients whose HTTP/2 authority is not one host and port, and clients that dial the wrong port."""

import random
import socket
import string
from collections.abc import Iterator
from typing import BinaryIO

import grpc
import hpack
import pytest

from harness.etcd import CURRENT_ETCDCTL, DEBIAN_ETCDCTL, Endpoints, EtcdCluster, Etcdctl, running_etcd_cluster
from harness.wait import PATIENCE

RANGE = "/etcdserverpb.KV/Range"
REQUEST = b"\x0a\x01k"
DATA, HEADERS, RESET, SETTINGS, GO_AWAY, CONTINUATION = 0, 1, 3, 4, 7, 9
END_STREAM, END_HEADERS = 1, 4


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with running_etcd_cluster(tmp_path_factory.mktemp("node"), stores=[1]) as started:
        Etcdctl(started.etcd())("put", "k", "stored")
        yield started


@pytest.mark.parametrize("authority", ["", "#initially=[http://{0};http://{0}]", "http://{0}"])
def test_the_c_core_with_several_endpoints(node: EtcdCluster, authority: str) -> None:
    address = node.etcd_addresses[1]
    options = [("grpc.default_authority", authority.format(address))] if authority else []
    with grpc.insecure_channel(f"ipv4:///{address},{address}", options) as channel:
        for _ in range(3):
            assert b"stored" in channel.unary_unary(RANGE)(REQUEST, PATIENCE)


def test_an_old_go_client_sends_urls(node: EtcdCluster) -> None:
    (status,) = Etcdctl(node.etcd()).json("endpoint", "status", "--cluster")
    assert status["Status"]["leader"] == 1


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def read_response(reader: BinaryIO) -> bytes:
    body = b""
    while True:
        header = reader.read(9)
        kind, payload = header[3], reader.read(int.from_bytes(header[:3]))
        assert kind not in (RESET, GO_AWAY), payload
        if kind == DATA:
            body += payload
        if kind == HEADERS and header[4] & END_STREAM:
            return body


@pytest.mark.parametrize("huffman", [False, True])
def test_the_header_tables_agree_through_evictions(node: EtcdCluster, huffman: bool) -> None:
    generator, encoder = random.Random(1), hpack.Encoder()
    alphabets = ["[]", "012", string.ascii_letters + "#=[]/:;,%@"]
    host, port = node.etcd_addresses[1].split(":")
    with socket.create_connection((host, int(port)), PATIENCE) as connection, connection.makefile("rb") as reader:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b""))
        for length in range(300):
            fields = {":method": "POST", ":scheme": "http", ":path": RANGE}
            fields[":authority"] = "".join(generator.choices(alphabets[length // 100], k=length))
            block = encoder.encode([*fields.items(), ("content-type", "application/grpc")], huffman)
            stream, cut = 2 * length + 1, generator.randrange(1, len(block))
            connection.sendall(
                frame(HEADERS, 0, stream, block[:cut])
                + frame(CONTINUATION, END_HEADERS, stream, block[cut:])
                + frame(DATA, END_STREAM, stream, len(REQUEST).to_bytes(5) + REQUEST)
            )
            assert b"stored" in read_response(reader), fields


@pytest.mark.parametrize("binary", [DEBIAN_ETCDCTL, CURRENT_ETCDCTL])
def test_the_tikv_port_names_the_etcd_port(node: EtcdCluster, binary: str) -> None:
    etcdctl = Etcdctl(Endpoints((node.addresses[1],)), binary=binary)
    for command in ["get k", "get / --prefix", "put k v", "watch k", "endpoint status", "endpoint health", "user list"]:
        result = etcdctl.attempt(*command.split())
        assert result.returncode != 0, command
        assert f"use {node.etcd_addresses[1]} (namespace default)" in result.stderr, command
    # What client-go and client-java read there.
    assert etcdctl.json("get", "/tidb/store/gcworker/saved_safe_point")["count"] == 1
    assert not etcdctl("get", "/client/url-mapping/host")
    assert node.addresses[1] in etcdctl("member", "list")
