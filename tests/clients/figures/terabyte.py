"""A terabyte on each node, as a scale model (docs/contributing/scale-model.md), and bulk loads."""

import os
import random
import shutil
import signal
import time
from base64 import b64encode
from collections.abc import Callable
from math import ceil
from pathlib import Path
from statistics import mean
from typing import Any

from figures.nodes import Nodes, running
from figures.report import Outcome, figure, say, setting
from harness.usage import peak_rss_mib

LIMIT = setting("LIMIT_SECONDS", 3600)
SCALE = setting("SCALE", 64)
MEMORY_MIB = setting("MEMORY_MIB", 4096)
# The sizes of ranges that do not grow, at this scale.
FIXED_SIZES = {"split_size": f"{max((256 << 20) // SCALE, 1 << 20)}B", "split_rows": max(2_500_000 // SCALE, 1000)}
# The store counts as small with this part of its keys.
SMALL_DIVISOR = 64
# The disk use is averaged over so many parts of the overwrites. The third is the one in which a node is down.
PARTS = 5
SURVIVORS, LEAVER, JOINER = (1, 2), 3, 4

Found = dict[str, Any]


class Model:
    """Three nodes, and the keys that fill them."""

    def __init__(self, nodes: Nodes, kib: int, api_flag: str) -> None:
        self.nodes, self.kib = nodes, kib
        self.keys = setting("MIB", (1 << 20) // SCALE) * 1024 // kib
        self.rows = f"-prefix model/ -shape counter {api_flag}"
        self.rate = 0

    def load(self) -> Found:
        """Write all keys, and measure the rate of overwrites while the store is small."""
        few, batches = self.keys // SMALL_DIVISOR, f"{self.rows} -value {self.kib << 10} -batch {256 // self.kib}"
        self.nodes.fill(LIMIT, f"{batches} -workers 4 -keys {few}")
        small = self.nodes.run_go(10, f"overwrite {self.rows} -value {self.kib << 10} -keys {few} -workers 64")
        self.rate = round(small["per_s"] / 2)
        filled = self.nodes.fill(LIMIT, f"{batches} -workers 4 -first {few} -keys {self.keys}")
        self.nodes.wait_until_calm(LIMIT)
        found = {"load_mib_per_s": round(filled["mib"] / filled["seconds"], 1), "ranges": self.ranges()}
        return found | {"holds": found["ranges"] <= 1000}

    def overwrite(self) -> Found:
        """Overwrite at half the first rate, with one node down for a part of the time."""
        nodes, part_s = self.nodes, setting("OVERWRITE_SECONDS", 600) / PARTS
        words = f"overwrite {self.rows} -value {self.kib << 10} -keys {self.keys} -workers 64 -rate {self.rate}"
        disk_mib, log_shares = [], []
        with nodes.begin_go(PARTS * part_s, words) as load:
            for part in range(PARTS):
                if part == 2:
                    nodes.stop(LEAVER, signal.SIGTERM)
                elif part == 3:
                    nodes.start(LEAVER)
                samples, end = [], time.monotonic() + part_s
                while time.monotonic() < end:
                    samples.append(nodes.metric("rocksdb_file_bytes", SURVIVORS[0]) >> 20)
                    log_shares += [self.log_share(store) for store in SURVIVORS]
                    time.sleep(1)
                disk_mib.append(round(mean(samples)))
            run = load.result()
        nodes.until("the node to catch up", lambda: nodes.has_caught_up(LEAVER), LIMIT, interval=1)
        found: Found = {"wanted_per_s": self.rate, "per_s": round(run["per_s"]), "gap_ms": round(run["gap_ms"])}
        found |= {"disk_mib": disk_mib, "log_budget_used": round(max(log_shares), 2)}
        found["snapshots"] = nodes.metric("raft_snapshots_installed_total", LEAVER)
        is_bounded = disk_mib[-1] <= 1.05 * max(disk_mib[:-1]) and found["log_budget_used"] <= 1
        is_steady = run["gap_ms"] <= 500 and run["per_s"] >= 0.95 * self.rate
        return found | {"holds": is_bounded and is_steady and found["snapshots"] == 0}

    def replace(self) -> Found:
        """Replace a node under the bank workload."""
        nodes = self.nodes
        peaks = [peak_rss_mib(nodes.nodes[LEAVER].pid)]
        nodes.stop(LEAVER)
        shutil.rmtree(nodes.directory / f"node{LEAVER}")
        del nodes.addresses[LEAVER]
        nodes.configure(repair_after="5s")
        nodes.start(JOINER)
        begun = time.monotonic()
        banks: list[Found] = []
        while not banks or nodes.ask("status")["under_replicated"]:
            banks.append(nodes.run(10, "bank --workers 4"))
            if time.monotonic() > begun + LIMIT:
                raise TimeoutError(f"the new node lacks replicas after {LIMIT} s")
        found: Found = {"seconds": round(time.monotonic() - begun), "bank_ok": all(it["ok"] for it in banks)}
        nodes.wait_until_calm(LIMIT)
        found["are_equal"] = nodes.ask("verify")["ok"]
        found["peak_rss_mib"] = ceil(max(peaks + [peak_rss_mib(node.pid) for node in nodes.nodes.values()]))
        return found | {"holds": found["bank_ok"] and found["are_equal"] and found["peak_rss_mib"] <= MEMORY_MIB}

    def ranges_of_fixed_size(self) -> Found:
        """Compare small puts with those after a split into ranges of the fixed size, and let these merge again."""
        nodes, grown = self.nodes, self.small_puts()
        nodes.configure(**FIXED_SIZES)
        nodes.wait_until_split(ceil(256 / SCALE), LIMIT)
        found: Found = {"fixed_ranges": self.ranges(), "puts_per_s": grown, "fixed_puts_per_s": self.small_puts()}
        nodes.configure(merge_after="1s", **dict.fromkeys(FIXED_SIZES, "default"))
        begun = time.monotonic()
        nodes.until("merges", lambda: self.ranges() < found["fixed_ranges"] / 2, LIMIT, interval=2)
        found |= {"merge_seconds": round(nodes.wait_until_calm(LIMIT) - begun), "merged_ranges": self.ranges()}
        found["ratio"] = round(grown / found["fixed_puts_per_s"], 2)
        return found | {"holds": found["ratio"] >= 1.5}

    def small_puts(self) -> int:
        words = f"overwrite {self.rows} -suffix /small -keys {self.keys} -workers 512"
        # The step before may have left a backlog of compactions, which would slow the puts.
        self.nodes.until("compactions to end", lambda: not self.compactions(), LIMIT, interval=1)
        # The first run wakes the ranges. The second is long, because each client begins by looking up all of them.
        self.nodes.run_go(5, words)
        rate: float = self.nodes.run_go(30, words)["per_s"]
        return round(rate)

    def ranges(self) -> int:
        return len(self.nodes.ask("ranges"))

    def compactions(self) -> int:
        return self.nodes.metric("rocksdb_running_compactions")

    def log_share(self, store: int) -> float:
        return self.nodes.metric("raft_log_bytes", store) / self.nodes.metric("raft_log_budget_bytes", store)


def run_model(directory: Path, kib: int, api_flag: str) -> Outcome:
    flags = ["--config", str(Path(__file__).with_suffix(".toml")), "--memory", f"{MEMORY_MIB}MiB", "--workers", "3"]
    found = {}
    with running(directory, ranges=16, flags=flags, patience=LIMIT, scale=SCALE) as nodes:
        # A real terabyte takes hours to load, so its first, small ranges merge meanwhile.
        nodes.configure(gc_life_time="20s", split_load=0, merge_after="10s")
        model = Model(nodes, kib, api_flag)
        for part in ["load", *os.environ.get("PARTS", "overwrite replace ranges_of_fixed_size").split()]:
            found[part] = getattr(model, part)()
            say(f"{part}: {found[part]}")
    return all(it["holds"] for it in found.values()), {"scale": SCALE, **found}


MODEL_TARGET = (
    "at most 1,000 ranges; no pause over 500 ms; catching up needs no snapshot; equal replicas; 1.5 times the puts"
)


@figure(MODEL_TARGET, "terabyte-txn")
def terabyte_txn(directory: Path) -> Outcome:
    return run_model(directory, 1, "-txn")


@figure(MODEL_TARGET, "terabyte-raw")
def terabyte_raw(directory: Path) -> Outcome:
    return run_model(directory, 16, "")


def write_rows(file: Path, count: int, value_bytes: int) -> int:
    """Write rows with random text, which LZ4 cannot shorten, and return the bytes of their keys and values."""
    chance = random.Random(1)
    with file.open("w") as out:
        for number in range(count):
            value = b64encode(chance.randbytes(value_bytes * 3 // 4)).decode()
            out.write(f'{{"key":"row/{number:012}","value":"{value}"}}\n')
    return count * (16 + value_bytes)


def cost_of(nodes: Nodes, load: Callable[[], object], data_bytes: int) -> Found:
    """The rate of a load, and what a node writes to files for each byte until its compactions have ended."""
    begun = time.monotonic()
    load()
    rate = data_bytes / (time.monotonic() - begun) / (1 << 20)
    nodes.wait_until_still(1, LIMIT)
    written = mean(nodes.io_bytes(store, "write_bytes") for store in nodes.nodes)
    return {"mib_per_s": round(rate, 1), "written": round(written / data_bytes, 1)}


def import_and_restore(rows: Path, data_bytes: int, binary: str | None) -> Found:
    backup = rows.with_name("backup")
    with running(rows.parent, ranges=16, binary=binary, patience=LIMIT) as nodes:
        found = {"import": cost_of(nodes, lambda: nodes.ask("txn", "import", rows), data_bytes)}
        nodes.ask("backup", "create", backup)
    with running(rows.parent, ranges=16, binary=binary, patience=LIMIT) as nodes:
        found["restore"] = cost_of(nodes, lambda: nodes.ask("restore", backup), data_bytes)
    shutil.rmtree(backup)
    return found


@figure("against a baseline, rows of 100 B import 3 times and restore 2.5 times as fast, and rows of 1 KiB 1.3 times")
def bulk(directory: Path) -> Outcome:
    found, holds, millions = {}, True, setting("PERCENT", 100) / 100
    # The size of a value, the rows, the ratios to the baseline, and the most bytes written for each byte.
    for value_bytes, count, ratios, written_max in (100, 4e6, (3, 2.5), 5), (1024, 1e6, (1.3, 1.3), 4):
        data_bytes = write_rows(directory / "rows.jsonl", round(count * millions), value_bytes)
        baseline = os.environ.get("BASELINE")
        before = import_and_restore(directory / "rows.jsonl", data_bytes, baseline) if baseline else {}
        this = import_and_restore(directory / "rows.jsonl", data_bytes, None)
        for (name, cost), ratio in zip(this.items(), ratios, strict=True):
            if before:
                cost |= {"ratio": round(cost["mib_per_s"] / before[name]["mib_per_s"], 2), "baseline": before[name]}
            holds &= cost["written"] <= written_max and cost.get("ratio", ratio) >= ratio
        found[f"{value_bytes}_bytes"] = this
    return holds, found
