"""How costs grow with the data, the ranges and the nodes."""

import os
import shutil
import signal
import time
from contextlib import ExitStack, suppress
from math import ceil
from pathlib import Path
from statistics import mean, median
from typing import Any

from figures.nodes import Nodes, running, stores_of
from figures.report import Outcome, figure, pick, setting
from harness.cluster import CommandFailed
from harness.usage import counter, peak_rss_mib

# For each long step.
LIMIT = setting("LIMIT_SECONDS", 1800)


@figure("an increment of 100 keys and an idle restarted node read at most twice as much at the larger size")
def increment(directory: Path) -> Outcome:
    kib, written, sizes = setting("VALUE_KIB", 1), 0, []
    rows = f"-shape counter -value {kib * 1024} -batch {1024 // kib} -workers 4"
    back_up = ("backup", "create", str(directory / "backup"), "--prefix", "orders/", "--timeout", f"{LIMIT}s")
    with running(directory, 1) as nodes:

        def restart() -> None:
            """A start flushes the write-ahead log, and the node then remembers no change."""
            nodes.restart(1, number=signal.SIGTERM)
            nodes.wait_until_still(1, LIMIT)

        # The safe point must pass the data, or garbage collection would have no reason to look at it.
        nodes.configure(gc_life_time="5s")
        for mib in setting("SMALL_MIB", 200), setting("LARGE_MIB", 2048):
            keys = mib * 512 // kib
            for half in "orders/ -txn", "session:":
                nodes.fill(LIMIT, f"{rows} -first {written} -keys {keys} -prefix {half}")
            written = keys
            nodes.ask(*back_up)
            restart()
            nodes.fill(60, f"{rows} -keys {keys // 100 * 100} -step {keys // 100} -prefix orders/ -txn")
            restart()
            before, changes = nodes.io_bytes(1, "rchar"), nodes.ask(*back_up)["txn_rows"]
            size = {"mib": mib, "changes": changes, "increment_kib": (nodes.io_bytes(1, "rchar") - before) >> 10}
            nodes.wait_until_still(1, LIMIT)
            nodes.restart(1, number=signal.SIGTERM)
            time.sleep(setting("IDLE_SECONDS", 70))
            sizes.append(size | {"restart_kib": nodes.io_bytes(1, "rchar") >> 10})
    small, large = sizes
    ratios = {
        f"{it}_ratio": round(large[f"{it}_kib"] / max(small[f"{it}_kib"], 1), 2) for it in ("increment", "restart")
    }
    holds = max(ratios.values()) <= 2 and small["changes"] == large["changes"] == 100
    return holds, {**ratios, "small": small, "large": large}


def move_to_new_node(nodes: Nodes, moved: int) -> None:
    nodes.start(2)
    nodes.wait_until_ready()

    def has_moved() -> bool:
        # The balancer may be moving the range already, and then this is refused.
        with suppress(CommandFailed):
            nodes.ask("move-replica", moved, 1, 2)
        return any(it["id"] == moved and stores_of(it) == [2] for it in nodes.ask("ranges"))

    nodes.until("the range to move", has_moved, LIMIT, interval=1)


@figure("peak RSS within --memory")
def memory(directory: Path) -> Outcome:
    limit, kib, peaks = setting("MEMORY_MIB", 256), setting("VALUE_KIB", 4), {}
    keys = (mib := setting("MIB", 10 * limit)) * 512 // kib
    with running(directory, 1, flags=["--memory", f"{limit}MiB"]) as nodes:

        def note_peak(name: str, store: int = 1) -> None:
            peaks[name] = ceil(peak_rss_mib(pid := nodes.nodes[store].pid))
            # This makes the current RSS the peak.
            Path(f"/proc/{pid}/clear_refs").write_text("5")

        nodes.configure(replication_factor=1, gc_life_time="0s")
        # Half of the data is raw, and every tenth transactional key gets a second version.
        for part in "orders/ -shape counter -txn", "session:", "orders/ -shape counter -txn -step 10":
            nodes.fill(LIMIT, f"-keys {keys} -value {kib * 1024} -batch {512 // kib} -workers 4 -prefix {part}")
        note_peak("writes")
        nodes.configure(gc_life_time="1s")
        nodes.until("garbage collection", lambda: nodes.metric("gc_versions_total") >= keys // 10, LIMIT, interval=1)
        note_peak("gc")
        nodes.ask("backup", "create", directory / "backup", "--timeout", f"{LIMIT}s")
        note_peak("backup")
        shutil.rmtree(directory / "backup")
        move_to_new_node(nodes, max(nodes.ask("ranges"), key=lambda it: it["size_bytes"] or 0)["id"])
        note_peak("snapshot")
        note_peak("snapshot_receiver", 2)
        measured = {"peak_mib": peaks, "memory_mib": limit, "data_mib": mib}
        measured["of_which_program_mib"] = counter(nodes.nodes[1].pid, "status", "RssFile") >> 10
        measured["snapshot_mib"] = nodes.metric("raft_snapshot_bytes_received_total", 2) >> 20
    return max(peaks.values()) <= limit, measured


def cost_of_puts(clusters: list[Nodes]) -> dict[str, float]:
    """Run one load for every three nodes, and return what a put has cost."""

    def totals() -> list[float]:
        counts = [
            sum(it.metric(f"{name}_total") for it in clusters) for name in ("transport_frames_sent", "log_fsyncs")
        ]
        return [sum(it.cpu_seconds() for it in clusters) * 1e6, *counts]

    before, words = totals(), f"kv --ranges 1 --workers {3 * setting('WORKERS', 24)}"
    loads = [it.begin(setting("LOAD_SECONDS", 6), words) for it in clusters * (3 // len(clusters))]
    runs = [load.result() for load in loads]
    puts, errors, rate = (sum(it[name] for it in runs) for name in ("ops", "errors", "ops_per_s"))
    cpu, frames, fsyncs = ((now - then) / puts for now, then in zip(totals(), before, strict=True))
    return {"puts_per_s": rate, "cpu_us": cpu, "frames": frames, "fsyncs": fsyncs, "errors": errors}


@figure("nine nodes make 0.85 of the puts per CPU second of three clusters of three")
def nine(directory: Path) -> Outcome:
    with ExitStack() as stack:
        clusters = []
        for count in 3, 3, 3, 9:
            clusters.append(nodes := stack.enter_context(running(directory, count)))
            # The side that waits for its turn must not pay for waking its ranges.
            nodes.configure(cold_after="0s", split_load=0)
            nodes.run(1, f"kv --workers 4 --ranges {count * setting('RANGES', 16)}")
            nodes.wait_until_calm(600)
        copysets = len({frozenset(stores_of(it)) for it in nodes.ask("ranges")})
        pairs = [(cost_of_puts(clusters[:3]), cost_of_puts([nodes])) for _ in range(1 + setting("RUNS", 5))][1:]
    three, large = (
        {name: round((sum if name == "errors" else median)([it[name] for it in runs]), 2) for name in runs[0]}
        for runs in zip(*pairs, strict=True)
    )
    ratio = round(three["cpu_us"] / large["cpu_us"], 2)
    measured = {"ratio": ratio, "three": three, "nine": large, "copysets": copysets}
    return ratio >= 0.85 and not three["errors"] + large["errors"], measured


@figure("gets and puts under a prefix that is split reach 0.8 of the rate without one")
def prefix(directory: Path) -> Outcome:
    keys, found = f"-keys {setting('KEYS', 16_000)} -value 1024", {}
    # A client that has scanned first has looked ranges up by their bounds.
    kinds = ("", "-prefix session:", "-prefix session: -scan-first")
    with running(directory, setting("NODES", 6)) as nodes:
        nodes.configure(merge_below="0B", split_load=0, cold_after="0s", split_size="1MiB")
        for kind in kinds[:2]:
            nodes.fill(600, f"{keys} -batch 64 {kind}")
        nodes.wait_until_split(1, 600)
        nodes.configure(split_size="256MiB")
        ranges = nodes.ask("ranges")
        for action in "get", "put":
            words, seconds = f"{action} {keys} -workers {setting('WORKERS', 64)}", setting("LOAD_SECONDS", 5)
            turns = [
                [nodes.run_go(seconds, f"{words} {it}")["per_s"] for it in kinds] for _ in range(setting("RUNS", 3))
            ]
            plain, prefixed, scanned = (round(median(rates)) for rates in zip(*turns, strict=True))
            ratios = {"ratio": round(prefixed / plain, 2), "ratio_after_a_scan": round(scanned / plain, 2)}
            found[f"{action}s"] = {"plain_per_s": plain, "prefixed_per_s": prefixed, **ratios}
    within = sum(it["start_hex"].startswith(b"session:".hex()) for it in ranges)
    holds = within > 1 and all(it["ratio"] >= 0.8 for it in found.values())
    return holds, {**found, "ranges_in_prefix": within, "ranges": len(ranges)}


@figure("at most 1.5 bytes written for each byte received")
def snapshot(directory: Path) -> Outcome:
    mib, kib = setting("MIB", 200), setting("VALUE_KIB", 1)
    with running(directory, 1) as nodes:
        nodes.configure(replication_factor=1, split_load=0)
        # A mix with reads writes all keys first, in large batches.
        nodes.run(1, f"kv --ranges 1 --workers 1 --read-percent 100 --keys {mib * 1024 // kib} --value-size {kib}KiB")
        move_to_new_node(nodes, nodes.ask("ranges")[0]["id"])
        nodes.wait_until_still(2, 300)
        written, received = nodes.io_bytes(2, "wchar"), nodes.metric("raft_snapshot_bytes_received_total", 2)
    measured = {"ratio": round(written / received, 2), "received_mib": received >> 20, "written_mib": written >> 20}
    return measured["ratio"] <= 1.5 and received >> 20 >= mib, measured | {"mib": mib}


@figure("each node holds within 25 % of the mean, and a scan finds every key")
def spread(directory: Path) -> Outcome:
    kib, split_mib = setting("VALUE_KIB", 16), setting("SPLIT_MIB", 32)
    count = setting("MIB", 2048) * 1024 // kib
    keys = f"-prefix session: -keys {count} -value {kib * 1024}"
    with running(directory, setting("NODES", 6)) as nodes:
        nodes.configure(merge_below="0B", split_size=f"{split_mib}MiB")
        measured, loaded = {"load_s": round(nodes.fill(LIMIT, f"{keys} -workers 16")["seconds"])}, time.monotonic()
        measured["settle_s"] = round(nodes.wait_until_split(split_mib, LIMIT) - loaded)
        ranges, leaders = nodes.ask("ranges"), [it["leaders"] for it in nodes.ask("nodes")]
        held = [sum(it["size_bytes"] or 0 for it in ranges if store in stores_of(it)) for store in nodes.nodes]
        measured |= {
            "keys": count,
            "scanned": nodes.run_go(LIMIT, f"count {keys}")["operations"],
            "ranges": len(ranges),
        }
    measured["deviation_percent"] = round(100 * max(abs(it / mean(held) - 1) for it in held))
    holds = measured["deviation_percent"] <= 25 and measured["scanned"] == count
    return holds, {**measured, "mib_by_node": [it >> 20 for it in held], "leaders_by_node": leaders}


@figure("no stall over 150 ms, and 1.5 times the rate of a baseline")
def sustained(directory: Path) -> Outcome:
    words = f"fill -keys {setting('MIB', 2048) * 1024} -value 1024 -workers {setting('WORKERS', 64)}"

    def measure(binary: str | None) -> dict[str, Any]:
        with running(directory, setting("NODES", 3), binary=binary) as nodes:
            run = nodes.run_go(LIMIT, f"{words} -batch {setting('BATCH', 1)}")
            found = pick(run, "mib") | {"puts_per_s": round(run["per_s"]), "stall_ms": round(run["gap_ms"])}
            found["cpu_us_per_put"] = round(nodes.cpu_seconds() * 1e6 / run["operations"])
            return found | {
                "written_mib_per_node": round(mean(nodes.io_bytes(it, "wchar") for it in nodes.nodes)) >> 20
            }

    baseline = measure(os.environ["BASELINE"]) if os.environ.get("BASELINE") else None
    this = measure(None)
    ratio = round(this["puts_per_s"] / baseline["puts_per_s"], 2) if baseline else None
    holds = this["stall_ms"] <= 150 and (ratio is None or ratio >= 1.5)
    return holds, {"this": this, "baseline": baseline, "ratio": ratio}


@figure("the slowest request waits for at most 3 times the CPU time with many ranges")
def timestamps(directory: Path) -> Outcome:
    """A request has waited for as much CPU time as the node's busiest thread used meanwhile.

    Unlike latency, that leaves out the machine's other work. The figure is the median of each run's worst request.
    """

    def measure(ranges: int) -> dict[str, float]:
        with running(directory, 1, ranges, ["--workers", "4"], patience=LIMIT) as nodes:
            nodes.configure(cold_after="30s")
            nodes.wait_until_calm(LIMIT)
            time.sleep(setting("SETTLE_SECONDS", 40))
            words = f"timestamps -pid {nodes.nodes[1].pid}"
            runs = [nodes.run_go(setting("LOAD_SECONDS", 5), words) for _ in range(setting("RUNS", 5))]
        waits, latency = [it["cpu_wait_ms"] for it in runs], median(it["gap_ms"] for it in runs)
        return {"ranges": ranges, "cpu_wait_ms": median(waits), "worst_cpu_wait_ms": max(waits), "latency_ms": latency}

    few, many = measure(setting("FEW", 16)), measure(setting("MANY", 65_536))
    ratio = round(many["cpu_wait_ms"] / few["cpu_wait_ms"], 2)
    return ratio <= 3, {"ratio": ratio, "few": few, "many": many}
