"""How quickly the console shows an election and many ranges, and what it costs the nodes."""

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from statistics import mean, median, stdev
from typing import NamedTuple

from playwright.sync_api import Browser, expect

from console.browser import Tab, chromium, new_tab
from console.web import web_of
from figures.replay import record, replaying
from figures.report import Outcome, figure, say
from harness import usage
from harness.cluster import STORES, Cluster, running_cluster
from harness.process import Process
from harness.wait import wait_for

RUNS = int(os.environ.get("RUNS", 5))
RANGES = int(os.environ.get("RANGES", 10_000))
PAIRS = int(os.environ.get("PAIRS", 20))
BROWSER_PAIRS = int(os.environ.get("BROWSER_PAIRS", 4))
RUN_SECONDS = int(os.environ.get("RUN_SECONDS", 2))
OPEN_SECONDS = int(os.environ.get("OPEN_SECONDS", 20))

ELECTION_MAX_MS, DRAW_MAX_MS, THROUGHPUT_MIN_PERCENT, GROWTH_MAX_MIB = 2000, 1000, 98, 32
# The allocator returns pages within this time of their last use.
PURGE_SECONDS = 11
# A node's cached list of ranges has expired after this time.
CACHE_SECONDS = 6

# The page takes the times itself, because Playwright's polling would add to them. `stopWhen` writes the time since
# the last click, or else since the navigation, to `data-elapsed`, after the first frame that meets the condition.
STOPWATCH = """
let began = 0;
addEventListener('click', (event) => { began = event.timeStamp }, true);
window.stopWhen = (condition) => {
  const stop = () => { document.body.dataset.elapsed = performance.now() - began };
  new MutationObserver((_, observer) => {
    if (!condition()) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(stop));
  }).observe(document, {subtree: true, childList: true, attributes: true});
};
"""
STOP_AT_NEW_TERM = """(term) => stopWhen(() =>
  [...document.querySelectorAll('[aria-label^="Log of node"]')].some((log) => log.ariaLabel.split(' ').at(-1) > term))
"""


def elapsed_ms(tab: Tab) -> int:
    return round(float(tab.page.locator("[data-elapsed]").get_attribute("data-elapsed") or "nan"))


@contextmanager
def showing(browser: Browser, url: str, route: str, script: str = "") -> Iterator[Tab]:
    with new_tab(browser, url) as tab:
        tab.page.add_init_script(STOPWATCH + script)
        tab.go(route)
        tab.wait_until_loaded()
        yield tab


def stop_leader(tab: Tab) -> int:
    expect(tab.find("status", "Verdict")).to_contain_text("Healthy")
    tab.find("link", "Watch the bank's log").click()
    # A restarted node regains leaderships, and such a transfer must not count as the election.
    tab.page.wait_for_timeout(3000)
    store, term = tab.leader()
    tab.page.evaluate(STOP_AT_NEW_TERM, term)
    tab.press(f"Stop node {store}")
    elapsed = elapsed_ms(tab)
    tab.press(f"Restart node {store}")
    expect(tab.find("status", "Leadership")).to_contain_text("3 of 3")
    return elapsed


def election(browser: Browser, directory: Path) -> Outcome:
    command = [os.environ["CRIBWORK"], "demo", "--stay", "--duration=1s"]
    with Process(command, directory / "demo.log", {"TMPDIR": str(directory)}) as demo:
        wait_for("the timed run to finish", lambda: "press Ctrl-C" in demo.output())
        (url,) = re.findall(r"console on (\S+)", demo.output())
        times = []
        for _ in range(RUNS):
            with showing(browser, url, "overview") as tab:
                times.append(stop_leader(tab))
    return max(times) <= ELECTION_MAX_MS, {"new_term_ms": times}


def rss_mib(cluster: Cluster, store: int) -> float:
    return usage.counter(cluster.nodes[store].pid, "status", "VmRSS") / 1024


def cpu_seconds(cluster: Cluster) -> float:
    return usage.cpu_seconds([node.pid for node in cluster.nodes.values()])


def console_store(cluster: Cluster) -> int:
    """Return a node that has to fetch placement's data from another, which is the dearer case."""
    return min(set(STORES) - {cluster.placement_leader()})


def wait_until_idle(cluster: Cluster) -> None:
    """Wait until the first round of garbage collection, which wakes each range, is over and its memory is returned."""

    def quiesced() -> float:
        metrics = web_of(cluster).get("/metrics").body.decode()
        return float(re.findall(r"^cribwork_raft_gone_cold_total (\S+)", metrics, re.MULTILINE)[0])

    def is_idle() -> bool:
        before = quiesced()
        time.sleep(PURGE_SECONDS)
        return before >= RANGES / 2 and quiesced() - before <= RANGES / 100

    cluster.ask("config", "set", "cold_after", "1s")
    wait_for("idle replicas to quiesce", is_idle)


def ranges(browser: Browser, directory: Path) -> Outcome:
    with running_cluster(directory, RANGES) as cluster:
        wait_until_idle(cluster)
        total, store = cluster.ask("status")["ranges"], console_store(cluster)
        script = f"""stopWhen(() => document.querySelector('[aria-label="Map of {total:,} ranges"] canvas'))"""
        before = [rss_mib(cluster, it) for it in STORES]
        peaks, times = before, []
        for run in range(RUNS):
            time.sleep(CACHE_SECONDS if run else 0)
            with showing(browser, web_of(cluster, store).origin, "ranges", script) as tab:
                times.append(elapsed_ms(tab))
                for _ in range(4 * OPEN_SECONDS if run == 0 else 1):
                    peaks = [max(peak, rss_mib(cluster, it)) for it, peak in zip(STORES, peaks, strict=True)]
                    tab.page.wait_for_timeout(250)
                if run == 0:
                    tab.screenshot("many-ranges", full_page=False)
    growth = [round(peak - base, 1) for peak, base in zip(peaks, before, strict=True)]
    holds = max(times) <= DRAW_MAX_MS and max(growth) <= GROWTH_MAX_MIB
    return holds, {"ranges": total, "drawn_ms": times, "console_store": store, "rss_growth_mib_by_store": growth}


class Run(NamedTuple):
    ops_per_s: float
    cpu_us_per_op: float
    rss_mib: float


def load(cluster: Cluster, store: int, split_into: int = 1) -> Run:
    before = cpu_seconds(cluster)
    # Few keys, because a run with reads first loads them all, and that counts as CPU time.
    flags = f"--workers 64 --read-percent 50 --keys 1000 --ranges {split_into} --duration {RUN_SECONDS}s"
    done = cluster.ask("workload", "kv", *flags.split())
    if done["errors"] or not done["ops"]:
        raise RuntimeError(f"operations have failed: {done}")
    return Run(done["ops_per_s"], (cpu_seconds(cluster) - before) * 1e6 / done["ops"], rss_mib(cluster, store))


def compare(
    run: Callable[[], Run], console: Callable[[], AbstractContextManager[object]], count: int
) -> dict[str, float]:
    """Run pairs with the console open and closed. A percentage is the mean of their ratios, with its standard error."""
    runs: dict[bool, list[Run]] = {True: [], False: []}
    for pair in range(count):
        # A cluster slows down as its data grows, so each variant goes first in every other pair.
        for is_open in (True, False) if pair % 2 else (False, True):
            with console() if is_open else nullcontext():
                runs[is_open].append(run())
    pairs = list(zip(runs[True], runs[False], strict=True))
    throughput = [100 * opened.ops_per_s / closed.ops_per_s for opened, closed in pairs]
    cpu = [100 * opened.cpu_us_per_op / closed.cpu_us_per_op for opened, closed in pairs]
    figures = {
        "pairs": count,
        "closed_ops_per_s": median(it.ops_per_s for it in runs[False]),
        "closed_cpu_us_per_op": median(it.cpu_us_per_op for it in runs[False]),
        "throughput_percent": mean(throughput),
        "throughput_error": stdev(throughput) / count**0.5,
        "cpu_per_op_percent": mean(cpu),
        "cpu_per_op_error": stdev(cpu) / count**0.5,
        "rss_difference_mib": mean(opened.rss_mib - closed.rss_mib for opened, closed in pairs),
    }
    return {name: round(value, 1) for name, value in figures.items()}


def cost(browser: Browser, directory: Path) -> Outcome:
    with running_cluster(directory) as cluster:
        cluster.ask("config", "set", "split_load", 0)
        store = console_store(cluster)
        origin, run = web_of(cluster, store).origin, partial(load, cluster, store)
        load(cluster, store, split_into=16)
        loaded = next(it for it in cluster.ask("ranges") if bytes.fromhex(it["start_hex"]).startswith(b"wkv_"))
        routes, polls = {"overview": "overview", "range": f"ranges/{loaded['id']}"}, {}
        # A node keeps some memory after the console closes. The pairs cannot see that, so it is measured here.
        time.sleep(PURGE_SECONDS)
        before = rss_mib(cluster, store)
        for name, route in routes.items():
            with showing(browser, origin, route) as tab:
                polls[name] = record(tab)
        first_use = round(rss_mib(cluster, store) - before, 1)
        run()
        replayed = {}
        for name, recorded in polls.items():
            replayed[name] = compare(run, partial(replaying, origin, recorded), PAIRS)
            replayed[name]["requests_per_s"] = round(sum(1 / poll.interval for poll in recorded), 1)
            say(f"{name}: {replayed[name]}")
        in_chromium = compare(run, partial(showing, browser, origin, routes["range"]), BROWSER_PAIRS)
    holds = first_use <= GROWTH_MAX_MIB and all(
        it["throughput_percent"] >= THROUGHPUT_MIN_PERCENT and it["rss_difference_mib"] <= GROWTH_MAX_MIB
        for it in replayed.values()
    )
    return holds, {"first_use_rss_mib": first_use, "replayed": replayed, "range_in_chromium": in_chromium}


PARTS = {"election": election, "ranges": ranges, "cost": cost}


@figure(
    f"a new term within {ELECTION_MAX_MS} ms; the ranges drawn within {DRAW_MAX_MS} ms; "
    f"{THROUGHPUT_MIN_PERCENT} % of the throughput with replayed requests; {GROWTH_MAX_MIB} MiB on a node",
    "console",
)
def measure(directory: Path) -> Outcome:
    names, outcomes = os.environ.get("PARTS", "").split() or list(PARTS), {}
    if not set(names) <= set(PARTS):
        raise ValueError(f"the parts are {', '.join(PARTS)}")
    if min(PAIRS, BROWSER_PAIRS) < 2:
        raise ValueError("PAIRS and BROWSER_PAIRS must be at least 2")
    with chromium() as browser:
        for name in names:
            (directory / name).mkdir()
            outcomes[name] = PARTS[name](browser, directory / name)
            say(f"{name}: {outcomes[name][1]}")
    return all(holds for holds, _ in outcomes.values()), {name: figures for name, (_, figures) in outcomes.items()}
