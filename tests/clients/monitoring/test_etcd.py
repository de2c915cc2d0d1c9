"""The metrics and health checks of etcd ports, as Prometheus and probes see them."""

from contextlib import closing
from pathlib import Path

import pytest

from harness.etcd import Endpoints, Gateway, GatewayError, running_etcd_cluster
from harness.ports import free_address
from harness.rpc import connect
from harness.wait import PATIENCE, wait_for
from monitoring.prometheus import scraping
from tls.secure import issue

# The series of etcd's alerts and dashboard that are above zero on every node once it has served a call.
POSITIVE = [
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "process_resident_memory_bytes",
]
SIZES = {
    "etcd_mvcc_db_total_size_in_bytes": "dbSize",
    "etcd_mvcc_db_total_size_in_use_in_bytes": "dbSizeInUse",
    "etcd_server_quota_backend_bytes": "dbSizeQuota",
}


def total(port: Gateway, name: str, *labels: str) -> float:
    """Add up the series of a metric that have all the given label values."""
    lines = port.fetch("GET", "/metrics")[1].decode().splitlines()
    found = [line for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
    assert found, name
    return sum(float(line.split()[-1]) for line in found if all(f'"{label}"' in line for label in labels))


def test_calls_are_counted_exactly(tmp_path: Path) -> None:
    with running_etcd_cluster(tmp_path, stores=[1]) as node, connect(node.etcd_addresses[1]) as channel:
        port = Gateway(node.etcd())
        response = channel.unary_unary("/etcdserverpb.KV/Put")(b"\x0a\x01k", PATIENCE)
        assert total(port, "etcd_network_client_grpc_received_bytes_total") == 5 + 3
        assert total(port, "etcd_network_client_grpc_sent_bytes_total") == 5 + len(response)
        port.put("other", "value")
        with pytest.raises(GatewayError):
            port.put("k", "v", lease=7)
        assert [total(port, "grpc_server_handled_total", "Put", code) for code in ("OK", "NotFound")] == [2, 1]
        assert total(port, "grpc_server_started_total", "etcdserverpb.KV", "unary") == 3
        assert total(port, "grpc_server_handling_seconds_count", "Put") == 3
        assert total(Gateway(Endpoints((node.http_address(1),))), "cribwork_etcd_seconds_count", "etcd_put") == 3
        assert total(port, "etcd_server_proposals_failed_total") == total(port, "etcd_server_proposals_pending") == 0
        assert total(port, "etcd_debugging_mvcc_keys_total") == 2
        with closing(port.connect()) as connection:
            connection.request("POST", "/v3/watch", '{"create_request": {"key": "YQ=="}}')
            with connection.getresponse():
                assert [total(port, f"grpc_server_{it}_total", "Watch") for it in ("started", "handled")] == [1, 0]
        wait_for("the watch to end", lambda: total(port, "grpc_server_handled_total", "bidi_stream", "Canceled"))

        port.call("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=1)
        assert b"[-]data_corruption failed: alarm activated: CORRUPT" in port.fetch("GET", "/readyz")[1]
        assert [port.fetch("GET", path)[0] for path in ("/health", "/readyz", "/livez")] == [503, 503, 200]


def test_the_series_follow_a_failover_and_the_loss_of_quorum(tmp_path: Path) -> None:
    with running_etcd_cluster(tmp_path) as cluster:
        for store in cluster.nodes:
            Gateway(cluster.etcd(store)).put("k", "v" * 1000)
        with scraping(tmp_path, cluster.etcd().addresses, {}) as prometheus:
            for name in POSITIVE:
                prometheus.wait_until(f"count(max by (instance) ({name}) > 0) == 3")
            prometheus.wait_until("sum(etcd_server_is_leader) == 1")
        changes = "etcd_server_leader_changes_seen_total"
        before = {store: total(Gateway(cluster.etcd(store)), changes) for store in cluster.nodes}
        leader = cluster.etcd_leader()
        cluster.stop(leader)
        cluster.etcd_leader()
        survivor, other = cluster.nodes
        port = Gateway(cluster.etcd(survivor))
        assert total(port, changes) > before[survivor]
        wait_for("a failed link", lambda: total(port, "etcd_network_peer_sent_failures_total", str(leader)))

        cluster.stop(other)
        wait_for("the leader to be missed", lambda: total(port, "etcd_server_has_leader") == 0)
        status = port.call("maintenance/status")
        for name, field in SIZES.items():
            assert total(port, name) == int(status[field]) > 1000
        paths = ["/readyz/linearizable_read", "/readyz?exclude=linearizable_read", "/livez/serializable_read"]
        assert [port.fetch("GET", path)[0] for path in paths] == [503, 200, 200]
        with closing(port.connect()) as connection:
            connection.request("POST", "/v3/kv/put", '{"key": "YQ=="}')
            wait_for("a pending write", lambda: total(port, "etcd_server_proposals_pending") == 1)
        wait_for("a failed write", lambda: total(port, "etcd_server_proposals_failed_total") == 1)


def test_the_metrics_port_needs_no_certificate_and_serves_no_data(tmp_path: Path) -> None:
    address = free_address()
    with running_etcd_cluster(tmp_path, issue(tmp_path / "certs"), ["--etcd-metrics-listen", address], [1]) as node:
        assert Gateway(node.etcd().as_user(None)).fetch("GET", "/metrics")[0] == 403
        port = Gateway(Endpoints((address,)))
        wait_for("a leader", lambda: port.is_healthy() and total(port, "etcd_server_has_leader") == 1)
        assert port.fetch("POST", "/v3/kv/range")[0] == 404
        with connect(address) as channel, pytest.raises(Exception, match="UNIMPLEMENTED"):
            channel.unary_unary("/etcdserverpb.KV/Range")(b"\x0a\x01k", PATIENCE)
