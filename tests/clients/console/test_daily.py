"""Daily work in the console of `cribwork dev`: backups, values, events, namespaces, and a restart."""

import json
import os
import re
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from console.browser import Tab, chromium, new_tab
from console.schema import Api
from console.web import web_of
from harness import rpc
from harness.cluster import NODE_SETTINGS, CommandFailed
from harness.etcd import EtcdCluster, Gateway, encode
from harness.process import Process
from harness.wait import wait_for


class Dev(EtcdCluster):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, stores=[1])
        self.api = Api(web_of(self))
        self.history = directory / "node1/console.history"

    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        command = [binary or self._binary, "dev", "--data-dir", str(self.history.parent), "--listen", self.endpoints]
        command += ["--http", self.http_address(store), "--etcd-listen", self.etcd_addresses[store], *flags]
        self.nodes[store] = Process(command, self.directory / "node1.log", NODE_SETTINGS)
        self.wait_until_ready()
        self.wait_until_serving()

    def chain(self, location: Path, **expected: object) -> Any:
        """Wait until the record of a location has this newest backup and these windows."""

        def matching(body: Any) -> list[Any]:
            return [it for it in body["chains"] if it["location"] == str(location) and summary(it) == expected]

        def summary(chain: Any) -> object:
            windows = [(int(it["first_ts"]), int(it["last_ts"])) for it in chain["windows"] or []]
            return {"number": chain["newest"] and int(chain["newest"]["number"]), "windows": windows}

        return matching(self.api.until("backups", matching))[0]

    def back_up(self, location: Path | str, *flags: str) -> int:
        self.ask("txn", "put", "backed-up", "1")
        return int(self.ask("backup", "create", str(location), *flags)["timestamp"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    dev = Dev(tmp_path_factory.mktemp("dev"))
    try:
        dev.start(1)
        yield dev
    finally:
        dev.stop(1)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as launched:
        yield launched


@pytest.fixture
def tab(browser: Browser, cluster: Dev) -> Iterator[Tab]:
    with new_tab(browser, web_of(cluster).origin) as opened:
        yield opened


def test_the_root_leads_to_the_console_which_shows_real_sizes(tab: Tab, cluster: Dev) -> None:
    tab.page.goto(tab.origin)
    expect(tab.find("listitem", "Store 1")).to_contain_text(re.compile(r"iB free of \d"))

    def matches_the_disk(body: Any) -> bool:
        free = shutil.disk_usage(cluster.directory).free
        return any(abs((it["free_bytes"] or 0) - free) < 64 << 20 for it in body["nodes"])

    cluster.api.until("nodes", matches_the_disk)
    tab.go("nodes/1")
    expect(tab.find("list", "Decisions")).to_contain_text(re.compile(r"holds [01] MiB in \d+ replicas"))


def test_backups_show_their_result_and_restorable_times(tab: Tab, cluster: Dev, tmp_path: Path) -> None:
    location = tmp_path / "nightly"
    single = cluster.back_up(location, "--no-cursor")
    first, last = cluster.back_up(f"{location}/"), cluster.back_up(f"file://{location}")
    cluster.chain(location, number=3, windows=[(single, single), (first, last)])
    tab.go("backups")
    card = tab.find("listitem", str(location))
    expect(card).to_contain_text(re.compile("Succeeded.*Increment.*Restorable from.*Restorable at"))
    times = card.get_by_role("list").locator("code").all_inner_texts()
    assert [cluster.ask("backup", "verify", str(location), "--at", it)["ok"] for it in times] == [True] * 3

    location.rename(tmp_path / "away")
    location.touch()
    with pytest.raises(CommandFailed):
        cluster.back_up(location)
    expect(card).to_contain_text(re.compile("Failed.*CW-BACKUP-STORAGE.*Restorable from"))
    tab.screenshot("backups")
    tab.go("overview")
    expect(tab.find("region", "Backups")).to_contain_text("Failed")
    tab.screenshot("overview-backups")
    location.unlink()
    (tmp_path / "away").rename(location)

    cluster.ask("backup", "prune", str(location), "--keep", 1)
    assert cluster.chain(location, number=3, windows=[(first, last)])["failure"]
    last = cluster.back_up(location)
    assert not cluster.chain(location, number=4, windows=[(first, last)])["failure"]
    cluster.ask("backup", "forget", str(location))
    expect(tab.find("region", "Backups")).not_to_contain_text(str(location))


def test_the_next_backup_notices_lost_files(cluster: Dev, tmp_path: Path) -> None:
    cluster.back_up(tmp_path, "--no-cursor")
    first = cluster.back_up(tmp_path)
    for file in tmp_path.glob("chain/0000000001.*"):
        file.unlink()
    cluster.chain(tmp_path, number=3, windows=[(first, cluster.back_up(tmp_path))])
    for file in tmp_path.glob(f"data/{first}-*/*.crib"):
        file.unlink()
    full = cluster.back_up(tmp_path)
    assert cluster.chain(tmp_path, number=4, windows=[(full, full)])["unusable"] > 0


def test_a_follower_reports_up_to_its_last_increment(cluster: Dev, tmp_path: Path) -> None:
    command = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, "--output", "json", "backup", "follow"]
    with Process([*command, tmp_path], cluster.directory / "follow.log") as follower:
        cluster.api.until("backups", lambda it: any(one["location"] == str(tmp_path) for one in it["chains"]))
        follower.send(signal.SIGTERM)
        made = [int(json.loads(it)["timestamp"]) for it in follower.finish().splitlines() if '"timestamp"' in it]
    cluster.chain(tmp_path, number=len(made), windows=[(made[0], made[-1])])


def test_long_values_open_but_nothing_can_be_changed(tab: Tab, cluster: Dev) -> None:
    document = {"id": 2**64 - 1, "note": "<img src=x>\u202e", "items": [{"sku": f"A-{it}"} for it in range(30)]}
    cluster.ask("txn", "put", "order/1", json.dumps(document, ensure_ascii=False))
    tab.go("keys?prefix=order")
    tab.wait_until_loaded()
    tab.screenshot("dev-keys")
    tab.press("Open order/1")
    shown = tab.find("dialog").locator("pre")
    expect(shown).to_have_text(json.dumps(document, indent=2).replace(r"\u202e", r"\u{202e}"))
    tab.screenshot("value", full_page=False)
    tab.press("Close")

    text = "€" * 50_000 + "\nend"
    request = rpc.kvrpcpb.RawPutRequest(context=rpc.context(cluster.range_of(b"big")), key=b"big", value=text.encode())
    with rpc.connect(cluster.endpoints) as channel:
        assert not rpc.unary(channel, "/tikvpb.Tikv/RawPut", request, rpc.kvrpcpb.RawPutResponse).ListFields()
    tab.go("keys?space=raw")
    tab.press("Open big")
    start = shown.inner_text()
    tab.find("dialog").get_by_role("button", name="Next").click()
    expect(shown).to_contain_text("end")
    assert start + shown.inner_text() == text
    assert cluster.api.until("keys/value?key=absent", status=404)
    assert cluster.api.post("nodes/1/drain", {}).error == (403, "CW-CONSOLE-NEEDS-AUTH")


def test_a_transaction_is_listed_while_it_holds_locks(tab: Tab, cluster: Dev) -> None:
    ts, keys = rpc.timestamp(cluster.endpoints, cluster.ask("status")["cluster_id"]), [b"lock1", b"lock2"]
    common = {"context": rpc.context(cluster.range_of(keys[0])), "start_version": ts}
    prewrite = rpc.kvrpcpb.PrewriteRequest(
        mutations=[{"key": it, "value": b"1"} for it in keys], primary_lock=keys[0], lock_ttl=600_000, **common
    )
    tab.go("transactions")
    with rpc.connect(cluster.endpoints) as channel:
        rpc.unary(channel, "/tikvpb.Tikv/KvPrewrite", prewrite, rpc.kvrpcpb.PrewriteResponse)
        expect(tab.rows("Open transactions")).to_have_text([re.compile(rf"{ts}127.0.0.1:\d+Committing.*s20Range")])
        tab.find("link", str(ts)).click()
        expect(tab.rows("Keys of the transaction")).to_have_count(2)
        tab.screenshot("open-transactions")
        rollback = rpc.kvrpcpb.BatchRollbackRequest(keys=keys, **common)
        rpc.unary(channel, "/tikvpb.Tikv/KvBatchRollback", rollback, rpc.kvrpcpb.BatchRollbackResponse)
    expect(tab.rows("Open transactions")).to_have_count(0)


def test_a_namespace_shows_its_state_and_traffic(tab: Tab, cluster: Dev) -> None:
    gateway = Gateway(cluster.etcd())
    gateway.put("leased", "1", lease=gateway.call("lease/grant", TTL=600)["ID"])

    def has_traffic(body: Any) -> bool:
        gateway.put("key", "value")
        gateway.get("key")
        return all(any(body["cluster"].get(it, [])) for it in ("reads", "writes", "latency_p99_ms", "watchers"))

    with closing(gateway.connect()) as watch:
        watch.request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode("other")}}))
        cluster.api.until("series?namespace=default", has_traffic)
        revision = str(gateway.revision())
        found = cluster.api.until("namespaces", lambda it: f'"revision": "{revision}"' in json.dumps(it))
        assert [(it["state"]["keys"], it["state"]["leases"]) for it in found["namespaces"]] == [(2, 1)]
        tab.go("namespaces")
        expect(tab.rows("Ports")).to_have_text([re.compile(f"Store 1{cluster.etcd_addresses[1]}.*1$")])
        tab.wait_until_loaded()
        tab.screenshot("namespaces")
    gateway.call("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=1)
    expect(tab.rows("Namespaces")).to_contain_text("NOSPACE")
    gateway.call("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE", memberID=1)
    assert cluster.api.complete("series?namespace=other")["nodes"] == []


def test_events_are_grouped_and_include_users(tab: Tab, cluster: Dev) -> None:
    Gateway(cluster.etcd()).call("auth/role/add", name="kube")
    cluster.ask("user", "create", "alice")
    cluster.split(b"x", b"y", b"z")
    tab.go("events")
    for text in ('created user "alice"', 'created role "kube" in namespace default'):
        expect(tab.find("list", "Events")).to_contain_text(text)
    splits = tab.find("list", "Events").locator("> li").filter(has_text="was split off").first
    earlier = splits.locator("li").nth(1)
    expect(earlier).to_be_attached()
    expect(earlier).to_be_hidden()
    splits.get_by_text("more since").click()
    expect(earlier).to_be_visible()
    tab.screenshot("grouped-events")


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["crash", "stop"])
def test_charts_and_events_outlast_a_restart(tab: Tab, cluster: Dev, stop: signal.Signals) -> None:
    paths = ("series", "series?namespace=default")
    series = [cluster.api.until(path, lambda it: it["times_ms"]) for path in paths]
    cluster.ask("role", "create", stop.name)
    events = cluster.api.until("events", lambda it: stop.name in json.dumps(it))["events"]
    if stop == signal.SIGKILL:
        cluster.ask("role", "create", "saved-last")
        wait_for("a save", lambda: cluster.history.exists() and b"saved-last" in cluster.history.read_bytes())
    cluster.stop(1, stop)
    with cluster.history.open("ab") as file:
        file.write(b"half a record")
    cluster.start(1)

    for path, before in zip(paths, series, strict=True):
        after, points = cluster.api.until(path, lambda it: it["times_ms"]), len(before["times_ms"])
        assert after["times_ms"][:points] == before["times_ms"]
        assert {name: values[:points] for name, values in after["cluster"].items()} == before["cluster"]
    cluster.api.until(
        "events?limit=500", lambda it: all(it["events"].count(one) == events.count(one) for one in events)
    )
    tab.go("nodes/1")
    tab.wait_until_loaded()
    tab.screenshot("restarted")
