"""The command, the metrics and the console follow a namespace to its quota, in a cluster that depends on one zone."""

import os
from collections.abc import Sequence
from pathlib import Path
from urllib.request import urlopen

import pytest
from playwright.sync_api import expect

from console.browser import chromium, new_tab
from harness.cluster import STORES, CommandFailed, started
from harness.etcd import EtcdCluster, Gateway, GatewayError
from harness.wait import PATIENCE, wait_for

ZONE = '<b>"east"</b>'


class TwoZones(EtcdCluster):
    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, ["--zone", "west" if store == 3 else ZONE, *flags])

    def metrics(self) -> str:
        pages = (urlopen(f"http://{self.http_address(store)}/metrics", timeout=PATIENCE) for store in STORES)
        return "".join(page.read().decode() for page in pages)


def test_a_namespace_is_a_warning_near_its_quota_and_a_problem_at_it(tmp_path: Path) -> None:
    cluster = TwoZones(tmp_path)
    gateway = Gateway(cluster.etcd())

    def is_refused() -> bool:
        try:
            gateway.put(os.urandom(2000), "")
        except GatewayError as error:
            return error.status == 429
        return False

    def is_near() -> bool:
        assert not is_refused()
        return "namespace_near_quota" in [it["kind"] for it in cluster.ask("health", "--wait")["warnings"]]

    with started(cluster), chromium() as browser, new_tab(browser, f"http://{cluster.http_address(1)}") as tab:
        cluster.wait_until_serving()
        cluster.ask("config", "set", "etcd_index_max", "32KiB")
        gateway.put("first", "")
        wait_for("the quota", lambda: 'quota_bytes{etcd_namespace="default"} 32768' in cluster.metrics())
        wait_for("the warning", is_near)
        tab.go("overview")
        expect(tab.find("status", "Verdict")).to_contain_text("Healthy, with 2 warnings")
        for text in ("namespace default has used 8", "etcd_index_max", f"loss of zone {ZONE}"):
            expect(tab.find("list", "Warnings")).to_contain_text(text)
        tab.screenshot("warnings")

        wait_for("a refusal", is_refused)
        with pytest.raises(CommandFailed, match="namespace_full") as failed:
            cluster.ask("health")
        assert failed.value.status == 1
        expect(tab.find("list", "Problems")).to_contain_text("namespace default is at its quota")
        tab.screenshot("namespace-full")
        series = ('full{etcd_namespace="default"} 1', '{kind="namespace_full"} 1', r'subject="<b>\"east\"</b>"} 1')
        wait_for("the metrics", lambda: all(it in cluster.metrics() for it in series))

        cluster.ask("config", "set", "etcd_index_max", "1MiB")
        assert [it["subject"] for it in cluster.ask("health", "--wait")["warnings"]] == [ZONE]
