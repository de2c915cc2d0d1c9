"""Loads while nodes stop or die, and while ranges change."""

import json
import os
import random
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path
from statistics import median
from typing import Any

from figures.nodes import Load, Nodes, now_ms, running, stores_of
from figures.report import Outcome, figure, pick, say, setting
from harness.cluster import CommandFailed


def order(nodes: Nodes, prefix: bytes, kind: str) -> None:
    """Give one order about a random range. The load's keys are `prefix` and four bytes that spread them."""
    words: list[str | int] = [f"0x{(prefix + random.randbytes(4)).hex()}"]
    if kind != "split":
        chosen = random.choice(nodes.ask("ranges"))
        words, held = [chosen["id"]], stores_of(chosen)
        if kind == "transfer-leader":
            words += [random.choice([it for it in held if it != chosen["leader_store"]])]
        elif kind == "move-replica":
            words += [random.choice(held), random.choice([it for it in nodes.addresses if it not in held])]
    nodes.ask(kind, *words, "--timeout", "20s")


def disturb(nodes: Nodes, load: Load, seconds: int, prefix: bytes, kinds: str, kills: bool) -> dict[str, int]:
    """Give orders without a pause. With `kills`, a node dies every ten seconds, and starts after the next order."""
    counts = {"orders": 0, "refused": 0, "kills": 0}
    load.wait(1)
    while not load.has_run(seconds - 2):
        victim = random.choice(list(nodes.nodes)) if kills and load.has_run(10 * (counts["kills"] + 1)) else None
        if victim:
            counts["kills"] += 1
            nodes.stop(victim)
        try:
            order(nodes, prefix, random.choice(kinds.split()))
            counts["orders"] += 1
        except CommandFailed:
            counts["refused"] += 1
        if victim:
            nodes.start(victim)
    nodes.wait_until_ready()
    say(counts)
    return counts


@figure("no violation, but with the client that is broken on purpose")
def append(directory: Path) -> Outcome:
    seconds, history = setting("LOAD_SECONDS", 60), directory / "history.jsonl"
    checker = os.environ.get("SECOND_OPINION") or Path(os.environ["CRIBWORK"]).parent / "examples/second_opinion"

    def judged(run: Any) -> dict[str, Any]:
        adya = subprocess.run([checker, run["isolation"], history], stdout=subprocess.PIPE, check=True).stdout
        violations = sum(it["violations"] for it in run["verdicts"])
        return pick(run, "isolation ok operations errors") | {"violations": violations, "adya": json.loads(adya)}

    runs = []
    with running(directory) as nodes:
        for isolation in "serializable", "snapshot":
            load = nodes.begin(seconds, f"append --isolation {isolation} --history", history)
            disturb(nodes, load, seconds, b"wapp", "split transfer-leader", kills=True)
            runs.append(judged(load.result()))
        broken = judged(nodes.run(seconds, "append --isolation serializable --without-refresh --history", history))
    are_clean = all(it["ok"] and not it["violations"] and it["adya"]["valid"] for it in runs)
    measured = {"runs": runs, "violations_if_broken": broken["violations"], "adya_if_broken": broken["adya"]}
    return are_clean and broken["violations"] > 0 and not broken["adya"]["valid"], measured


@figure("right balances, gaps under 1000 ms, the slowest worker does half of the mean")
def contention(directory: Path) -> Outcome:
    with running(directory) as nodes:
        words = "bank --accounts 10 --workers 64 --mode"
        runs = [nodes.run(setting("LOAD_SECONDS", 30), words, mode) for mode in ("pessimistic", "optimistic")]
    holds = all(
        it["ok"] and it["max_gap_ms"] < 1000 and it["worker_ops_min"] >= it["worker_ops_mean"] / 2 for it in runs
    )
    fields = "mode ok errors ops_per_s conflicts max_gap_ms worker_ops_min worker_ops_mean"
    return holds, {"runs": [pick(it, fields) for it in runs]}


@figure("right balances, no error and gaps under 2000 ms; right balances after all die; 5 or 6 leaders each in 10 s")
def crash(directory: Path) -> Outcome:
    with running(directory, ranges=16) as nodes:

        def leaders() -> Counter[int]:
            return Counter(it["leader_store"] for it in nodes.ask("ranges"))

        def spread_ms() -> int:
            begun = now_ms()
            nodes.until("leaders to spread", lambda: sorted(leaders().values()) in ([5, 5, 6], [5, 6, 6]), 60)
            return now_ms() - begun

        spread = {"spread_at_start_ms": nodes.init_ms + spread_ms()}
        nodes.stop(1)
        nodes.until("others to lead", lambda: leaders().keys() <= {2, 3}, 30)
        nodes.start(1)
        spread["spread_after_return_ms"] = spread_ms()
        load = nodes.begin(30, "bank --workers 16")
        for store in 1, 2, 3:
            load.wait(store * 8 - 5)
            nodes.stop(store)
            load.wait(store * 8 - 2)
            nodes.start(store)
            nodes.wait_until_ready()
        in_turn = pick(load.result(), "ok committed acknowledged_lost errors unknown max_gap_ms")
        load = nodes.begin(10, "bank --workers 16")
        load.wait(4)
        nodes.restart(1, 2, 3)
        at_once = pick(load.result(), "ok committed acknowledged_lost")
    holds = in_turn["ok"] and not in_turn["errors"] and in_turn["max_gap_ms"] < 2000 and at_once["ok"]
    return holds and max(spread.values()) < 10_000, {"in_turn": in_turn, "all_at_once": at_once, **spread}


@figure("right balances, no error, gaps under 500 ms")
def drain(directory: Path) -> Outcome:
    with running(directory) as nodes:
        load = nodes.begin(60, "bank")
        load.wait(1)
        for store in 1, 2, 3:
            nodes.ask("drain", store)
            nodes.restart(store, number=signal.SIGTERM)
            nodes.ask("drain", store, "--undo")
        load.check_running()
        bank = pick(load.result(), "ok committed errors max_gap_ms")
    return bank["ok"] and not bank["errors"] and bank["max_gap_ms"] < 500, bank


@figure("right balances, no error, gaps under 1000 ms, all replicas equal")
def driver(directory: Path) -> Outcome:
    seconds, runs = setting("LOAD_SECONDS", 60), []
    for kills in [bool(setting("KILL", 0))] if os.environ.get("KILL") else [False, True]:
        with running(directory, 5) as nodes:
            load = nodes.begin(seconds, "bank --workers 16")
            counts = disturb(nodes, load, seconds, b"bank", "split merge transfer-leader move-replica", kills)
            bank = pick(load.result(), "ok committed acknowledged_lost errors max_gap_ms")
            nodes.wait_until_calm(300)
            nodes.verify_replicas()
            runs.append(bank | counts | pick(nodes.ask("status"), "ranges"))
    return all(it["ok"] and not it["errors"] and it["max_gap_ms"] < 1000 and it["orders"] for it in runs), {
        "runs": runs
    }


def core_ticks() -> tuple[int, int]:
    """How long all cores have worked, and waited, since the machine started."""
    user, nice, system, idle, wait, irq, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return user + nice + system + irq + soft, idle + wait


@figure("median gap under 500 ms, worst under 1000 ms; no elections under load")
def kill(directory: Path) -> Outcome:
    seconds, words, runs = setting("LOAD_SECONDS", 300), "kv --ranges 200 --workers 256", []
    with running(directory) as nodes:
        # The workload reports one gap for each run.
        for turn in range(1, setting("KILLS", 20) + 1):
            load, store = nodes.begin(8, words), turn % 3 + 1
            load.wait(1)
            if not any(it["store"] == store and it["leaders"] for it in nodes.ask("nodes")):
                raise RuntimeError(f"node {store} leads nothing")
            nodes.stop(store)
            load.wait(4)
            nodes.start(store)
            runs.append(load.result())
            nodes.wait_until_ready()
        load = nodes.begin(seconds, words)
        load.wait(2)
        elections, before = -nodes.metric("raft_campaigns_total"), core_ticks()
        load.wait(seconds - 1)
        elections += nodes.metric("raft_campaigns_total")
        busy, idle = (now - then for now, then in zip(core_ticks(), before, strict=True))
        rate = load.result()["ops_per_s"]
    gaps = sorted(it["max_range_gap_ms"] for it in runs)
    measured = {"median_gap_ms": median(gaps), "worst_gap_ms": gaps[-1], "gaps_ms": gaps}
    measured |= {"errors": sum(it["errors"] for it in runs), "load_s": seconds, "elections_under_load": elections}
    measured |= {"load_ops_per_s": rate, "cores_busy_percent": round(100 * busy / (busy + idle))}
    return median(gaps) < 500 and gaps[-1] < 1000 and not elections, measured


@figure("all ranges have three replicas while the load runs, right balances, gaps under 1000 ms")
def repair(directory: Path) -> Outcome:
    with running(directory, 5) as nodes:
        nodes.configure(repair_after="10s")
        load = nodes.begin(60, "bank")
        load.wait(5)
        lost, begun = max(nodes.ask("nodes"), key=lambda it: it["leaders"]), time.monotonic()
        nodes.stop(lost["store"])
        repaired = {"nodes_down": 1, "under_replicated": 0}
        nodes.until("the repair", lambda: repaired.items() <= nodes.ask("status").items(), 120)
        measured = {"repaired_s": int(time.monotonic() - begun), "replicas_lost": lost["replicas"]}
        load.check_running()
        measured |= pick(load.result(), "ok errors max_gap_ms")
    return measured["ok"] and measured["max_gap_ms"] < 1000, measured
