"""Chromium, and a tab that records what a page must never do."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, ConsoleMessage, Locator, Page, Request, ViewportSize, expect, sync_playwright

from harness.ports import HOST
from harness.wait import PATIENCE, wait_for

FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # With these two, the browser reaches only the loopback.
    "--no-proxy-server",
    f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {HOST}",
    # Text in screenshots is then evenly spaced, and has no coloured fringes.
    "--font-render-hinting=none",
    "--disable-lcd-text",
)
REPORT_CSP = "addEventListener('securitypolicyviolation', (it) => console.error(`CSP: ${it.effectiveDirective}`))"
WIDE, NARROW = ViewportSize(width=1600, height=960), ViewportSize(width=390, height=844)
LEADS = re.compile(r"Store (\d+) leads in term (\d+)\.")


@contextmanager
def chromium() -> Iterator[Browser]:
    path = shutil.which("chromium")
    if not path:
        raise RuntimeError("chromium is not on PATH: run tests/clients/install.sh console")
    expect.set_options(timeout=PATIENCE * 1000)
    with sync_playwright() as driver, closing(driver.chromium.launch(executable_path=path, args=FLAGS)) as browser:
        yield browser


class Tab:
    """A page of one origin. `problems` lists its script errors, CSP reports and requests to other origins."""

    def __init__(self, page: Page, origin: str) -> None:
        self.page = page
        self.origin = origin
        self.problems: list[str] = []
        page.add_init_script(REPORT_CSP)
        page.on("pageerror", lambda error: self.problems.append(f"script error: {error.message}"))
        page.on("console", self._on_message)
        page.on("request", self._on_request)

    def _on_message(self, message: ConsoleMessage) -> None:
        # The browser logs each error status of the API, although the page handles it.
        is_api_status = message.location["url"].startswith(f"{self.origin}/api/")
        if message.type == "error" and not is_api_status:
            self.problems.append(message.text)

    def _on_request(self, request: Request) -> None:
        if not request.url.startswith(f"{self.origin}/"):
            self.problems.append(f"outside request: {request.url}")

    def go(self, route: str) -> None:
        self.page.goto(f"{self.origin}/ui#/{route}")

    def find(self, role: Any, name: str | re.Pattern[str] | None = None) -> Locator:
        """Locate elements as a screen reader does, by role and exact name."""
        return self.page.get_by_role(role, name=name, exact=True)

    def press(self, button: str) -> None:
        self.find("button", button).click()

    def rows(self, table: str) -> Locator:
        return self.find("table", table).locator("tbody tr")

    def lane(self, store: int) -> Locator:
        return self.find("group", f"Replica on store {store}")

    def leader(self, after_term: int = 0) -> tuple[int, int]:
        """Wait until the range page names the leader of a later term. Return its store and term."""
        seen: list[tuple[int, int]] = []

        def is_named() -> bool:
            found = LEADS.search(self.find("status", "Leadership").inner_text())
            if found and int(found[2]) > after_term:
                seen.append((int(found[1]), int(found[2])))
            return bool(seen)

        wait_for("the page to name a leader", is_named)
        return seen[0]

    def wait_until_loaded(self) -> None:
        """Wait until every panel has data and none has an error."""
        expect(self.find("region").first).to_be_visible()
        expect(self.page.locator("[aria-busy=true], [role=alert]")).to_have_count(0)

    def screenshot(self, name: str, full_page: bool = True) -> None:
        """Save NAME[-narrow][-dark].png, if the environment variable SCREENSHOTS names a directory."""
        if directory := os.environ.get("SCREENSHOTS"):
            for size, stem in ((WIDE, name), (NARROW, f"{name}-narrow")):
                self.page.set_viewport_size(size)
                for dark in (False, True):
                    self._set_theme(dark)
                    path = Path(directory, f"{stem}{'-dark' if dark else ''}.png")
                    self.page.screenshot(path=path, full_page=full_page)
            self.page.set_viewport_size(WIDE)
            self._set_theme(dark=False)

    def _set_theme(self, dark: bool) -> None:
        self.page.emulate_media(color_scheme="dark" if dark else "light")
        expect(self.page.locator("html")).to_have_attribute("data-theme", "dark" if dark else "light")


@contextmanager
def new_tab(browser: Browser, url: str) -> Iterator[Tab]:
    """Open a blank tab for the origin of `url`, with an empty cache. Fail at the end if it has recorded a problem."""
    parts = urlsplit(url)
    # The browser does not know the authority of a test cluster.
    with closing(browser.new_context(viewport=WIDE, ignore_https_errors=True)) as context:
        context.set_default_timeout(PATIENCE * 1000)
        tab = Tab(context.new_page(), f"{parts.scheme}://{parts.netloc}")
        yield tab
        # Playwright delivers pending events only during a call.
        tab.page.title()
        assert not tab.problems, tab.problems
