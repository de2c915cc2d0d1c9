"""Records the requests of a console page, and repeats them at a small fraction of a browser's CPU time."""

import re
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from threading import Event

from playwright.sync_api import Request

from console.browser import Tab
from console.web import Web

RECORD_SECONDS = 5
SINCE = re.compile(r"(?<=since_ms=)\d+")


@dataclass
class Poll:
    """A request that was first sent at `sent`, in Unix seconds, and then every `interval` seconds."""

    path: str
    sent: float
    interval: float

    def current_path(self) -> str:
        """Move `since_ms` on, as the page does."""
        return SINCE.sub(lambda old: str(int(old[0]) + int((time.time() - self.sent) * 1000)), self.path)


def record(tab: Tab) -> list[Poll]:
    """Return what a page that has loaded keeps requesting."""
    seen: defaultdict[str, list[tuple[str, float]]] = defaultdict(list)

    def note(request: Request) -> None:
        seen[SINCE.sub("", request.url)].append((request.url.removeprefix(tab.origin), time.time()))

    tab.page.on("request", note)
    tab.page.wait_for_timeout(RECORD_SECONDS * 1000)
    if min(map(len, seen.values()), default=0) < 2:
        raise RuntimeError(f"the page has not repeated each request within {RECORD_SECONDS} s: {list(seen)}")
    return [Poll(*sent[0], interval=(sent[-1][1] - sent[0][1]) / (len(sent) - 1)) for sent in seen.values()]


def repeat(origin: str, poll: Poll, stop: Event) -> None:
    with closing(Web(origin).connect()) as connection:
        while not stop.is_set():
            due = time.monotonic() + poll.interval
            connection.request("GET", poll.current_path())
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                raise RuntimeError(f"{poll.path} failed with status {response.status}: {body!r}")
            stop.wait(due - time.monotonic())


@contextmanager
def replaying(origin: str, polls: list[Poll]) -> Iterator[None]:
    stop = Event()
    with ThreadPoolExecutor(len(polls)) as threads:
        running = [threads.submit(repeat, origin, poll, stop) for poll in polls]
        try:
            yield
        finally:
            stop.set()
    for thread in running:
        thread.result()
