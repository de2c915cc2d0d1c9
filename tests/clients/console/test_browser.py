"""The console in Chromium. Every test also fails on a script error, a CSP report or an outside request."""

import os
import re
from collections.abc import Iterator, Sequence
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from playwright.sync_api import Browser, expect

from console.accounts import AccountsCluster
from console.browser import Tab, chromium, new_tab
from console.test_demo import FAULTS, TOTAL, Demo, staying
from console.web import POST_HEADERS, web_of
from harness.cluster import STORES, started
from harness.ports import HOST
from harness.process import run
from harness.wait import wait_for

MARKUP = "<img src=x onerror=alert(1)>"
HOSTILE = f"{MARKUP}\x1b\n\u202e\u200f"
# A user name cannot contain control characters.
USER, PASSWORD = f"{MARKUP}\u202ex", "correct horse"
# The API escapes bytes and text differently, so this accepts both forms.
ESCAPED = re.compile(re.escape(MARKUP) + r"\S*(\\u\{?202e|\\xe2\\x80\\xae)", re.IGNORECASE)
RANGES = 52

# For each page: its route, a panel, and text that only the demo's data puts there.
PAGES = {
    "overview": ("overview", "Traffic", r"Writes: [1-9]"),
    "nodes": ("nodes", "All nodes", r"Store 1.*Store 2.*Store 3"),
    "node": ("nodes/2", "Summary", r"Replicas[1-9]"),
    "ranges": ("ranges", "Range map", r"Led by store \d: [1-9]"),
    "range": ("ranges/{range}", "Replicated log", r"(Applied [1-9].*){3}"),
    "transactions": ("transactions", "Garbage collection", r"Versions are kept for[1-9]"),
    "events": ("events?kind=election", "Recent events", r"ElectionStore \d became the leader"),
    "feeds": ("feeds", "Garbage collection", r"Versions are kept for[1-9]"),
    "keys": ("keys", "Keys and values", r"bank"),
    "settings": ("settings", "Cluster settings", r"split_size\d"),
    "node-settings": ("settings?store=2", "Node settings", r"advertise.?127\.0\.0\.1"),
    "heatmap": ("heatmap", "Load by key and time", r"[1-9]\d* requests/s"),
}
# Panels that have nothing to show without a quorum, and what they say instead of stating that there is nothing.
NO_QUORUM_PANELS = (
    ("backups", "Locations", "Unknown, because there is no data from the placement leader"),
    ("backups", "Cursors of backups", "Unknown, because there is no data from the placement leader"),
    ("feeds", "Change feeds", "Unknown, because there is no data from the placement leader"),
    ("transactions", "Lock waits", "Unknown, because there is no data from store 2, store 3."),
)

COUNT_COLORS = """(canvas) =>
  new Set(new Uint32Array(canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data.buffer)).size"""
POST = """([url, init]) =>
  fetch(url, {method: 'POST', credentials: 'include', ...init}).then((reply) => reply.status, () => 'blocked')"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as launched:
        yield launched


@pytest.fixture
def other_site(tmp_path: Path) -> Iterator[str]:
    """The address of a page on another loopback port."""
    (tmp_path / "index.html").write_text("<form method=post enctype=text/plain><input><button>Send</button></form>")
    with ThreadingHTTPServer((HOST, 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://{HOST}:{server.server_port}/"
        server.shutdown()


@pytest.fixture(scope="class")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Demo]:
    with staying(tmp_path_factory.mktemp("browser-demo")) as running:
        yield running


def watch_log(tab: Tab) -> tuple[int, int]:
    tab.go("overview")
    tab.find("link", "Watch the bank's log").click()
    expect(tab.find("status", "Leadership")).to_contain_text("3 of 3")
    return tab.leader()


def wait_for_entries(tab: Tab, store: int, after_term: int) -> None:
    def newest_term() -> int:
        label = tab.lane(store).get_by_role("img").get_attribute("aria-label") or ""
        return max(map(int, re.findall(r"of term (\d+)", label)), default=0)

    wait_for(f"entries of a later term on store {store}", lambda: newest_term() > after_term)


class TestDemo:
    @pytest.fixture
    def tab(self, browser: Browser, demo: Demo) -> Iterator[Tab]:
        demo.press("heal")
        with new_tab(browser, demo.web.origin) as opened:
            yield opened

    def test_each_kind_of_problem_is_detected(self, browser: Browser, demo: Demo, other_site: str) -> None:
        def misbehave() -> None:
            with new_tab(browser, demo.web.origin) as tab:
                tab.go("settings")
                with tab.page.expect_event("pageerror"):
                    tab.page.evaluate("setTimeout(() => { throw new Error('planted') })")
                with tab.page.expect_console_message(lambda message: message.text.startswith("CSP:")):
                    tab.page.evaluate("document.body.setAttribute('style', 'color: red')")
                tab.page.goto(other_site)

        with pytest.raises(AssertionError, match=f"script error: planted.*CSP: style.*outside request: {other_site}"):
            misbehave()

    def test_another_origin_cannot_post(self, tab: Tab, demo: Demo, other_site: str) -> None:
        url = demo.web.origin + FAULTS
        request = {"headers": POST_HEADERS, "body": '{"action":"slow","store":"1"}'}
        other = tab.page.context.new_page()
        other.goto(other_site)
        assert other.evaluate(POST, [url, request]) == "blocked"
        other.evaluate(POST, [url, request | {"mode": "no-cors"}])
        other.evaluate("(url) => { document.forms[0].action = url }", url)
        other.get_by_role("button").click()
        expect(other.locator("body")).to_contain_text("CW-CONSOLE-CROSS-SITE")
        assert not demo.state()["nodes"][0]["slow"]

        tab.go("settings")
        assert tab.page.evaluate(POST, [url, request]) == 200
        assert demo.state()["nodes"][0]["slow"]

    @pytest.mark.parametrize("name", PAGES)
    def test_a_page_shows_real_data(self, tab: Tab, demo: Demo, name: str) -> None:
        route, panel, text = PAGES[name]
        tab.go(route.format(range=demo.range))
        expect(tab.find("region", panel)).to_contain_text(re.compile(text))
        tab.wait_until_loaded()
        expect(tab.find("main")).not_to_contain_text(re.compile(r"undefined|NaN|\[object|[Nn]ode \d"))
        canvases = tab.page.locator("canvas")
        wait_for("every canvas to be drawn", lambda: all(it.evaluate(COUNT_COLORS) > 1 for it in canvases.all()))
        tab.screenshot(name)

    def test_stopping_the_leader_shows_a_new_term(self, tab: Tab) -> None:
        old, term = watch_log(tab)
        tab.press(f"Stop store {old}")
        expect(tab.lane(old)).to_contain_text("No answer")
        new, _ = tab.leader(after_term=term)
        assert new != old
        wait_for_entries(tab, new, after_term=term)
        expect(tab.lane(old)).to_contain_text("This was its log")
        tab.screenshot("stopped")
        tab.press(f"Restart store {old}")
        wait_for_entries(tab, old, after_term=term)
        expect(tab.find("status", "Bank total")).to_have_text(f"{TOTAL:,}")

    def test_an_isolated_leader_diverges_and_is_repaired(self, tab: Tab) -> None:
        def diverges() -> bool:
            """Return False if no write reached the old leader before its lease ended."""
            old, term = tab.leader()
            tab.press(f"Isolate store {old}")
            expect(tab.lane(old)).to_contain_text("Isolated")
            _, new_term = tab.leader(after_term=term)
            for store in set(STORES) - {old}:
                wait_for_entries(tab, store, after_term=term)
            diverged = "Diverged:" in tab.lane(old).inner_text()
            expect(tab.find("region", "Events")).to_contain_text(f"in term {new_term}")
            tab.screenshot("console", full_page=False)
            tab.press(f"Heal store {old}")
            wait_for_entries(tab, old, after_term=term)
            expect(tab.lane(old)).not_to_contain_text(re.compile("Diverged:|Isolated"))
            return diverged

        watch_log(tab)
        wait_for("a diverged log", diverges)
        expect(tab.find("region", "Demo bank")).to_contain_text(f"{TOTAL:,}Correct")


class HostileCluster(AccountsCluster):
    def start(self, store: int, binary: str | None = None, flags: Sequence[str] = ()) -> None:
        super().start(store, binary, [*flags, "--zone", f"{HOSTILE}{store}"])


@pytest.fixture(scope="class")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostileCluster]:
    """Three nodes with auth on, whose zones, user, role and one range bound contain markup."""
    hostile = HostileCluster(tmp_path_factory.mktemp("browser"))
    with started(hostile, RANGES):
        hostile.add_user(USER)
        hostile.ask("role", "grant", USER, "monitor")
        hostile.ask("config", "set", "auth", "on")
        hostile.set_password(USER, PASSWORD)
        hostile.split(HOSTILE.encode())
        yield hostile


def log_in(tab: Tab, password: str = PASSWORD, user: str = USER) -> None:
    tab.page.get_by_label("User").fill(user)
    tab.page.get_by_label("Password").fill(password)
    tab.page.keyboard.press("Enter")


def search(tab: Tab, text: str) -> None:
    tab.find("searchbox").fill(text)
    tab.page.keyboard.press("Enter")


def confirm(tab: Tab, verb: str) -> None:
    tab.press(verb)
    expect(tab.find("dialog")).to_have_count(0)


class TestCluster:
    @pytest.fixture
    def guest(self, browser: Browser, cluster: HostileCluster) -> Iterator[Tab]:
        with new_tab(browser, web_of(cluster).origin) as opened:
            yield opened

    @pytest.fixture
    def tab(self, guest: Tab, cluster: HostileCluster) -> Tab:
        guest.page.goto(cluster.link("root"))
        expect(guest.find("heading", "Overview")).to_be_visible()
        return guest

    def test_a_link_logs_in_once(self, guest: Tab, cluster: HostileCluster) -> None:
        link = cluster.link("root")
        guest.page.goto(link)
        expect(guest.find("banner")).to_contain_text("Logged in as root")
        assert "token" not in guest.page.url
        assert guest.page.evaluate("document.cookie") == ""
        guest.page.reload()
        guest.press("Log out")
        expect(guest.find("heading", "Log in")).to_be_visible()
        guest.page.goto(link)
        expect(guest.find("alert")).to_contain_text("CW-CONSOLE-LOGIN-FAILED")

    def test_a_password_logs_in_with_the_users_rights(self, guest: Tab) -> None:
        guest.go("nodes/1")
        log_in(guest, "wrong", "absent")
        expect(guest.find("alert")).to_contain_text("CW-CONSOLE-LOGIN-FAILED")
        guest.screenshot("login")
        log_in(guest)
        expect(guest.find("banner")).to_contain_text(ESCAPED)
        guest.wait_until_loaded()
        expect(guest.find("button", "Drain store 1")).to_have_count(0)
        guest.go("keys")
        expect(guest.find("alert")).to_contain_text("CW-AUTH-DENIED")
        guest.page.context.clear_cookies()
        guest.press("Refresh")
        expect(guest.find("heading", "Log in")).to_be_visible()

    def test_hostile_text_stays_text(self, tab: Tab, cluster: HostileCluster) -> None:
        cluster.ask("kv", "put", HOSTILE, HOSTILE)
        commit = int(cluster.ask("txn", "apply", "put", HOSTILE, HOSTILE)["commit_ts"])
        follow = [os.environ["CRIBWORK"], "--endpoints", cluster.endpoints, *cluster.certs_flags()]
        follow += f"--output json feed follow --cursor browser --after {commit - 1} --until {commit}".split()
        (start,) = re.findall(
            r'"start_ts":"?(\d+)', run([*follow, "--prefix", HOSTILE], cluster.directory / "feed.log")
        )
        cluster.ask("backup", "create", str(cluster.directory / USER), "--prefix", HOSTILE, "--no-cursor")
        # For each page: its route, and how often it shows the text at least.
        pages = {
            "overview": ("overview", 3),
            "nodes": ("nodes", 3),
            "node": ("nodes/1", 1),
            "node-settings": ("settings?store=1", 1),
            "ranges": ("ranges", 2),
            "range": (f"ranges/{cluster.range_of(HOSTILE.encode())['id']}", 1),
            "raw-keys": ("keys?space=raw&prefix=<img", 2),
            "transaction": (f"transactions?ts={start}", 1),
            "keys": ("keys?prefix=<img", 2),
            "feeds": ("feeds", 1),
            "backups": ("backups", 2),
            "users": ("settings?tab=users", 3),
        }
        for name, (route, times) in pages.items():
            # Text of the previous page must not satisfy the checks.
            tab.go("absent")
            expect(tab.find("heading", "Page not found")).to_be_visible()
            tab.go(route)
            tab.wait_until_loaded()
            expect(tab.find("main").get_by_text(ESCAPED).nth(times - 1), name).to_be_visible()
            assert tab.page.locator("main img").count() == 0, name
            assert not set(tab.page.content()) & set("\x1b\u202e\u200f"), name
            tab.screenshot(f"hostile-{name}")

    def test_ranges_are_paged_and_searched(self, tab: Tab, cluster: HostileCluster) -> None:
        names = [f"Range {it['id']}" for it in cluster.ask("ranges")]
        listed = tab.rows("Ranges").locator("td:first-child")
        tab.go("ranges")
        expect(listed).to_have_text(names[:50])
        tab.press("Last")
        expect(listed).to_have_text(names[50:])
        expect(tab.find("button", "Last")).to_be_disabled()
        tab.press("First")
        expect(listed).to_have_text(names[:50])
        tab.press("Next")
        expect(listed).to_have_text(names[50:])
        search(tab, "m")
        expect(listed).to_have_text([f"Range {cluster.range_of(b'm')['id']}"])
        tab.page.go_back()
        expect(listed).to_have_text(names[50:])
        search(tab, "0xf")
        expect(tab.find("alert")).to_contain_text("CW-CONSOLE-INVALID")

    def test_keys_are_paged_and_searched(self, tab: Tab, cluster: HostileCluster) -> None:
        # The page escapes the direction mark, but must send it back unchanged as the start of the next page.
        keys = [f"page/\u200f{number:02}" for number in range(53)]
        shown = [key.replace("\u200f", r"\u{200f}") for key in keys]
        cluster.ask("txn", "apply", *(word for key in [*keys, "other"] for word in ("put", key, "v")))
        listed = tab.rows("Keys").locator("td:first-child")
        tab.go("keys")
        search(tab, "page/")
        expect(listed).to_have_text(shown[:50])
        tab.press("Next")
        expect(listed).to_have_text(shown[50:])
        expect(tab.find("button", "Next")).to_be_disabled()
        tab.press("Hex")
        tab.press("Previous")
        expect(listed).to_have_text([key.encode().hex() for key in keys[:50]])

    def test_the_keyboard_reaches_a_range_and_its_dialog(self, tab: Tab, cluster: HostileCluster) -> None:
        keyboard, second = tab.page.keyboard, cluster.ask("ranges")[1]["id"]

        def tab_to(role: str, name: str | None = None) -> None:
            for _ in range(20):
                if tab.find(role, name).evaluate("(it) => it === document.activeElement"):
                    break
                keyboard.press("Tab")
            expect(tab.find(role, name)).to_have_css("outline-style", "solid")

        tab_to("link", "Ranges")
        keyboard.press("Enter")
        expect(tab.find("main")).to_be_focused()
        tab_to("application")
        keyboard.press("ArrowRight")
        expect(tab.find("status", "Selection")).to_contain_text(f"Range {second} ·")
        keyboard.press("Enter")
        expect(tab.page).to_have_title(f"Range {second} · Cribwork")
        transfer = f"Transfer leadership of range {second}"
        tab_to("button", transfer)
        keyboard.press("Enter")
        expect(tab.find("combobox")).to_be_focused()
        keyboard.press("Escape")
        expect(tab.find("button", transfer)).to_be_focused()

    def test_the_theme_outlasts_a_reload(self, tab: Tab) -> None:
        tab.press("Dark theme")
        tab.page.reload()
        expect(tab.page.locator("html")).to_have_css("color-scheme", "dark")

    def test_a_setting_is_checked_and_changed(self, tab: Tab, cluster: HostileCluster) -> None:
        tab.go("settings")
        tab.press("Change merge_after")
        tab.find("textbox", "Value").fill("soon")
        tab.press("Change")
        expect(tab.find("dialog").get_by_role("alert")).to_contain_text("soon")
        tab.screenshot("dialog", full_page=False)
        tab.find("textbox", "Value").fill("7h")
        confirm(tab, "Change")
        expect(tab.find("table", "Cluster settings")).to_contain_text("merge_after7h")
        assert cluster.ask("config", "get", "merge_after")[0]["value"] == "7h"

    def test_leadership_is_transferred(self, tab: Tab, cluster: HostileCluster) -> None:
        range_id = cluster.range_of(b"m")["id"]
        tab.go(f"ranges/{range_id}")
        tab.wait_until_loaded()
        tab.press(f"Transfer leadership of range {range_id}")
        (store,) = tab.find("combobox").select_option(index=1)
        # The balancer may move the leadership back at once, but the event stays.
        elections = tab.find("list", "Recent events").get_by_text(f"ElectionStore {store}")
        before = elections.count()
        confirm(tab, "Transfer leadership")
        expect(elections.nth(before)).to_be_visible()

    def test_a_node_is_drained_and_returns(self, tab: Tab, cluster: HostileCluster) -> None:
        tab.go("nodes/3")
        tab.press("Drain store 3")
        confirm(tab, "Drain")
        expect(tab.find("region", "Summary")).to_contain_text(re.compile("Draining.*Leaders0"))
        assert cluster.ask("nodes")[2]["state"] == "draining"
        tab.press("Stop draining store 3")
        confirm(tab, "Stop draining")
        expect(tab.find("button", "Drain store 3")).to_be_visible()

    def test_without_a_quorum_login_works_and_the_overview_says_why(self, guest: Tab, cluster: HostileCluster) -> None:
        for store in (2, 3, 1):
            cluster.stop(store)
        # A node that has served these pages before would show their last data, marked as stale.
        cluster.start(1)
        guest.page.goto(cluster.link("root"))
        expect(guest.find("button", "Log out")).to_be_visible()
        for route, panel, text in NO_QUORUM_PANELS:
            guest.go(route)
            expect(guest.find("region", panel)).to_contain_text(text)
        guest.go("overview")
        guest.press("Log out")
        log_in(guest)
        expect(guest.find("status", "Verdict")).to_contain_text("Unavailable")
        for text in ("No quorum: only 1 of placement's 3 stores", "cribwork store recover", "Store 2", "Store 3"):
            expect(guest.find("list", "Problems")).to_contain_text(text)
        guest.wait_until_loaded()
        assert "3 of 3" not in guest.find("region", "Cluster health").inner_text()
        guest.screenshot("no-quorum")
        guest.go("ranges")
        guest.rows("Ranges").get_by_role("link").first.click()
        expect(guest.find("status", "Leadership")).to_contain_text("1 of 3. Elections and commits need a majority.")
        guest.screenshot("no-quorum-range")

        guest.go("overview")
        for store in (2, 3):
            cluster.start(store)
        expect(guest.find("region", "Cluster health")).to_contain_text("Nodes up3 of 3")
