"""Prometheus scrapes a real cluster over TLS. The tests share it, and the last one kills two of its nodes."""

import os
from collections.abc import Iterator, Sequence
from functools import partial

import pytest

from harness.cluster import STORES, started
from harness.etcd import Endpoints, Gateway
from harness.ports import free_address
from harness.process import Process
from harness.wait import wait_for
from monitoring.files import alert_queries, dashboard_queries
from monitoring.prometheus import Prometheus, scraping
from tls.secure import SecureCluster, cert, issue, user_files


class ScrapedCluster(SecureCluster):
    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        self.etcd_address = free_address()
        super().start(store, binary, ["--etcd-listen", self.etcd_address, *flags])

    def targets(self) -> list[str]:
        return list(self._http.values())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScrapedCluster]:
    """A cluster with certificates, an etcd key and a cursor, because some metrics exist only with those."""
    directory = tmp_path_factory.mktemp("monitoring")
    cluster = ScrapedCluster(directory, issue(directory / "certs"))
    with started(cluster, ranges=4):
        level = cluster.ask("version")["feature_level"]
        wait_for("the feature level", lambda: cluster.ask("status")["feature_level"] == level)
        gateway = Gateway(Endpoints((cluster.etcd_address,), cluster.certs))
        wait_for("the etcd port", gateway.is_healthy)
        gateway.put("key", "value")
        command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, *cluster.certs_flags()]
        with Process([*command, "feed", "follow", "--cursor", "indexer"], directory / "feed.log"):
            wait_for("the cursor", lambda: cluster.ask("feed", "cursors"))
        yield cluster


@pytest.fixture(scope="module")
def prometheus(cluster: ScrapedCluster) -> Iterator[Prometheus]:
    assert cluster.certs
    cert(cluster.certs, "user", "prometheus")
    cluster.add_user("prometheus")
    cluster.ask("role", "grant", "prometheus", "monitor")
    files = {f"{option}_file": path for option, path in user_files(cluster.certs, "prometheus").items()}
    with scraping(cluster.directory, cluster.targets(), {"scheme": "https", "tls_config": files}) as server:
        for condition in ("sum(up) == 3", "cribwork_cluster_nodes_up == 3", "cribwork_cursor_lag_seconds"):
            server.wait_until(condition)
        yield server


def test_every_metric_and_label_exists_before_any_fault(prometheus: Prometheus) -> None:
    for query in alert_queries() + dashboard_queries():
        assert query.metrics(), query
        for metric in query.metrics():
            labels = prometheus.api("labels", **{"match[]": metric})
            assert labels, f"no node exports {metric}"
        labels = prometheus.api("labels", **{"match[]": f'{{__name__=~"{"|".join(query.metrics())}"}}'})
        # Only service discovery on Kubernetes adds `namespace`.
        assert query.labels() <= {*labels, "namespace"}, query


def test_every_dashboard_query_returns_data(cluster: ScrapedCluster, prometheus: Prometheus) -> None:
    def has_data(expression: str) -> bool:
        if not (found := prometheus.query(expression)):
            cluster.ask("kv", "put", "key", "value")
        return bool(found)

    for query in dashboard_queries():
        wait_for(query.expression, partial(has_data, query.expression), interval=0.5)


def test_the_gauges_describe_the_cluster(cluster: ScrapedCluster, prometheus: Prometheus) -> None:
    cluster.ask("config", "set", "gc_life_time", "5m")
    cluster.ask("txn", "put", "key", "value")
    for condition in (
        f"sum(cribwork_node_store) == {sum(STORES)}",
        "sum(cribwork_node_leaders) == max(cribwork_cluster_ranges)",
        "sum(cribwork_node_replicas) == 3 * max(cribwork_cluster_ranges)",
        "cribwork_cluster_gc_life_time_seconds == 300",
        "cribwork_cluster_safe_point_age_seconds >= 300 < 400",
        'min(cribwork_connections_open{port="grpc"}) >= 2',
        'max(cribwork_connections_open{port="etcd/default"}) == 0',
        'cribwork_connections_accepted_total{port="grpc"} > cribwork_connections_open',
        'min(cribwork_rocksdb_memtable_bytes{cf="raft"}) > 0',
    ):
        prometheus.wait_until(condition)


def test_losing_two_of_three_nodes_pages(cluster: ScrapedCluster, prometheus: Prometheus) -> None:
    outage = {"CribworkNoPlacementLeader", "CribworkRangesLeaderless"}
    wait_for("no alert about an outage", lambda: not outage & prometheus.paging_alerts())
    leader = cluster.placement_leader()
    cluster.stop(leader)
    cluster.stop(next(store for store in STORES if store != leader))
    prometheus.wait_until("sum(up) == 1")
    wait_for(f"the alerts {outage}", lambda: outage <= prometheus.paging_alerts(), interval=0.2)
    rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
    assert [rule for rule in rules if rule["health"] != "ok"] == []
