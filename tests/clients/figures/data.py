"""Backups, exports and feeds."""

import filecmp
import json
import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

from figures.nodes import Nodes, running
from figures.report import Outcome, figure, pick, setting
from harness.process import Process
from harness.usage import timed


@figure("backup at least 5 times as fast as the workload, restore as fast; every command below 512 MiB")
def backup(directory: Path) -> Outcome:
    count, location, words = setting("NODES", 3), directory / "backup", "kv --api txn --workers 64 --ranges 16"
    written, seconds, commands = 0, 0, {}
    with running(directory, count) as nodes:
        while written < setting("MIB", 1024) * 1024:
            written, seconds = (
                written + nodes.run(10, f"{words} --keys 100000000 --value-size 1KiB")["ops"],
                seconds + 10,
            )
        for name, word in ("backup", "create"), ("verify", "verify"):
            commands[name] = timed(nodes.command_for("backup", word, location), directory / f"{name}.json")
    with running(directory, count) as nodes:
        commands["restore"] = timed(nodes.command_for("restore", location), directory / "restore.json")
    created, rate = json.loads((directory / "backup.json").read_text()), written / seconds
    found = {"rows": created["txn_rows"], "stored_mib": created["stored_bytes"] >> 20, "workload_rows_per_s": int(rate)}
    found |= {f"{it}_ratio": round(found["rows"] / commands[it]["seconds"] / rate, 1) for it in ("backup", "restore")}
    found |= {"rss_mib": max(it["rss_mib"] for it in commands.values()), "commands": commands}
    return found["backup_ratio"] >= 5 and found["restore_ratio"] >= 1 and found["rss_mib"] < 512, found


def write_rows(file: Path, total: int, small: int) -> int:
    """Write rows as an export does. Runs of small values and of several MiB take turns, and every other is binary."""
    chance, rows, written = random.Random(1), 0, 0
    with file.open("w") as out:
        while written < total:
            for is_large in False, True:
                end = written + total // 8
                while written < end:
                    size = (1 + rows % 6) << 20 if is_large else small
                    rows, written = rows + 1, written + 12 + size
                    key = f"k{rows:011}"
                    if rows % 2:
                        out.write(f'{{"key":"{key}","value":"{chance.randbytes(size // 2).hex()}"}}\n')
                    else:
                        value = chance.randbytes(size - 1).hex()
                        out.write(f'{{"key_hex":"{key.encode().hex()}ff","value_hex":"ff{value}"}}\n')
    return rows


@figure("every export equals the input, and every command stays below 200 MiB")
def export(directory: Path) -> Outcome:
    mib, original, commands, are_equal = setting("MIB", 1024), directory / "rows", {}, True
    rows = write_rows(original, mib << 20, setting("SMALL", 256))
    for api in os.environ.get("APIS", "kv txn").split():
        source = original
        for turn in "first", "second":
            with running(directory, setting("NODES", 1)) as nodes:
                commands[f"{api}_import_{turn}"] = timed(
                    nodes.command_for(api, "import", source), directory / "imported"
                )
                commands[f"{api}_export_{turn}"] = timed(nodes.command_for(api, "export"), source := directory / turn)
            are_equal &= filecmp.cmp(original, source, shallow=False)
    rss = max(it["rss_mib"] for it in commands.values())
    return are_equal and rss < 200, {"mib": mib, "rows": rows, "equal": are_equal, "rss_mib": rss, "commands": commands}


@figure("ranges whose values expire tomorrow quiesce, and stay so")
def deadlines(directory: Path) -> Outcome:
    ranges, rows = setting("RANGES", 10_000), directory / "rows.jsonl"
    with running(directory, ranges=ranges, patience=600) as nodes:
        nodes.configure(cold_after="10s")
        tomorrow_ms = round((time.time() + 86_400) * 1000)
        # A key that extends a range's start lies in that range.
        keys = [f"{it['start_hex'][:16]}ff" for it in nodes.ask("ranges")]
        rows.write_text("".join(f'{{"key_hex":"{it}","value":"v","deadline_ms":{tomorrow_ms}}}\n' for it in keys))
        nodes.ask("txn", "import", rows)
        nodes.wait_until_quiesced(ranges)
        before, begun, cpu = nodes.metric("raft_gone_cold_total"), time.monotonic(), nodes.cpu_seconds()
        active = []
        while time.monotonic() < begun + setting("IDLE_SECONDS", 70):
            active.append(nodes.active())
            time.sleep(2)
        measured = {"ranges": ranges, "active_max": max(active), "woken": nodes.metric("raft_gone_cold_total") - before}
        measured["cpu_percent"] = round((nodes.cpu_seconds() - cpu) / (time.monotonic() - begun) * 100)
    return measured["woken"] + measured["active_max"] <= 12 + 3 * ranges // 100, measured


def lines_of(feed: Process, field: str) -> int:
    feed.check_running()
    return f"\n{feed.output()}".count(f'\n{{"{field}"')


@contextmanager
def following(nodes: Nodes, *flags: str) -> Iterator[Process]:
    with Process(nodes.command_for("feed", "follow", *flags), nodes.directory / "feed.log") as feed:
        nodes.until("the feed to advance", lambda: lines_of(feed, "checkpoint") >= 2, 120)
        yield feed
        feed.check_running()


@figure("commit to change: median at most 10 ms in one range, 30 ms across ranges", "feed-latency")
def feed_latency(directory: Path) -> Outcome:
    with running(directory) as nodes:
        one, two = (
            nodes.ask("workload", "feed", "--commits", setting("COMMITS", 500), "--ranges", it) for it in (1, 2)
        )
    measured = {"one_range": pick(one, "p50_ms p99_ms"), "across_ranges": pick(two, "p50_ms p99_ms")}
    return one["p50_ms"] <= 10 and two["p50_ms"] <= 30, measured


@figure("the bank keeps 85 % of its throughput", "feed-bank")
def feed_bank(directory: Path) -> Outcome:
    seconds = setting("RUN_SECONDS", 5)

    def followed(nodes: Nodes) -> Any:
        with following(nodes, "--prefix", "bank") as feed:
            run = nodes.run(seconds, "bank")
            # A feed that falls behind would cost too little. A transfer writes two balances and a receipt.
            nodes.until("every transfer", lambda: lines_of(feed, "key") >= 3 * run["committed"], 3, interval=0.5)
        return run

    with running(directory) as nodes:
        # The first run also splits the ranges and balances their leaders.
        nodes.run(1, "bank")
        pairs = [(nodes.run(seconds, "bank"), followed(nodes)) for _ in range(setting("RUNS", 5))]
    alone, beside = (median(it["ops_per_s"] for it in runs) for runs in zip(*pairs, strict=True))
    measured = {"bank_ops_per_s": alone, "bank_with_feed_ops_per_s": beside, "percent": round(100 * beside / alone, 1)}
    return measured["percent"] >= 85 and all(it["ok"] for pair in pairs for it in pair), measured


@figure("an idle feed costs at most 1 % of a core", "feed-idle")
def feed_idle(directory: Path) -> Outcome:
    ranges, seconds = setting("RANGES", 10_000), setting("IDLE_SECONDS", 25)
    with running(directory, ranges=ranges) as nodes:
        nodes.configure(cold_after="30s")
        nodes.wait_until_calm(300)
        nodes.wait_until_swept(ranges)
        # Garbage collection would visit every range once a minute, which is longer than a measurement.
        nodes.configure(gc_life_time="0s")
        with following(nodes) as feed:
            nodes.wait_until_quiesced(ranges)
            first, beside = lines_of(feed, "checkpoint"), nodes.idle_cpu_percent(seconds)
            checkpoints = lines_of(feed, "checkpoint") - first
        alone = nodes.idle_cpu_percent(seconds)
    measured = {"ranges": ranges, "idle_cpu_percent": alone, "idle_feed_cpu_percent": round(beside - alone, 2)}
    return checkpoints > 0 and beside - alone <= 1, measured | {"idle_checkpoints": checkpoints}
