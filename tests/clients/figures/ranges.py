"""What ranges cost, and how they are split, merged, balanced and collected."""

import signal
import time
from collections import Counter
from math import ceil
from pathlib import Path
from statistics import mean

from figures.nodes import Nodes, now_ms, running, stores_of
from figures.report import Outcome, figure, say, setting
from harness.usage import counter


@figure("on each node under 0.15 fsyncs for each write, and over 2 messages in a frame")
def batching(directory: Path) -> Outcome:
    words, stores = "kv --ranges 16 --workers 64 --read-percent 0", (1, 2, 3)
    names = ("log_fsyncs", "transport_messages_sent", "transport_frames_sent")
    with running(directory) as nodes:
        nodes.run(1, words)
        before = {(name, it): nodes.metric(f"{name}_total", it) for name in names for it in stores}
        writes = nodes.run(10, words)["ops"]
        spent = [[nodes.metric(f"{name}_total", it) - before[name, it] for name in names] for it in stores]
    fsyncs, messages = [round(it[0] / writes, 3) for it in spent], [round(it[1] / it[2], 2) for it in spent]
    measured = {"writes": writes, "fsyncs_per_write": fsyncs, "messages_per_frame": messages}
    return max(fsyncs) < 0.15 and min(messages) > 2, measured


@figure("files at most twice as large as the live data, p99 of reads at most twice that before")
def gc(directory: Path) -> Outcome:
    versions, keys = setting("VERSIONS", 1_000_000), 1000
    # The workload first writes the keys that it reads, so it reads only a tenth.
    reads = f"kv --api txn --ranges 1 --keys {keys // 10} --read-percent 100 --workers 4"
    with running(directory) as nodes:
        # With one range, each node makes one compaction.
        nodes.configure(gc_life_time="0s", split_size="256MiB", split_load=0)
        written, rate = 0, versions
        while written < versions:
            run = nodes.run((versions - written) // rate + 1, f"kv --api txn --ranges 1 --keys {keys} --workers 64")
            written, rate = written + run["ops"], ceil(run["ops_per_s"])
        before, during = nodes.run(30, reads)["p99_ms"], []
        nodes.configure(gc_life_time="1s")

        def is_collected() -> bool:
            during.append(nodes.run(30, reads)["p99_ms"])
            return nodes.metric("gc_compactions_total") >= 3

        nodes.until("the space to be freed", is_collected, 900)
        measured = {"versions": written, "collected": nodes.metric("gc_versions_total")}
        nodes.stop(1, signal.SIGTERM)
        families = {it["name"]: it for it in nodes.ask("store", "show", nodes.directory / "node1")["families"]}
    files = sum(it["bytes"] for name in ("lock", "write", "txn_default") for it in families[name]["files"])
    live = round(families["write"]["bytes"] / families["write"]["rows"] * keys)
    measured |= {"file_bytes": files, "live_bytes": live, "p99_before_ms": before, "p99_during_ms": max(during)}
    return files <= 2 * live and max(during) <= 2 * before, measured


@figure("all three nodes together under 3 % of a core")
def idle(directory: Path) -> Outcome:
    with running(directory, ranges=1000) as nodes:
        nodes.wait_until_calm(300)
        nodes.wait_until_swept(1000)
        percent = nodes.idle_cpu_percent()
    return percent < 3, {"idle_cpu_percent": percent}


@figure("within 60 s leaders and replicas of each node within 10 % of the mean or one, then 60 s without a move")
def join(directory: Path) -> Outcome:
    with running(directory) as nodes:

        def moves() -> int:
            return sum(nodes.metric(f"placement_{kind}_started_total") for kind in ("transfers", "changes"))

        nodes.run(10, "kv --ranges 64 --read-percent 50 --value-size 1KiB")
        nodes.wait_until_calm(120)
        begun = time.monotonic()
        nodes.start(4)
        nodes.start(5)
        nodes.until("both to be members", lambda: nodes.ask("status")["nodes_up"] == 5, 60)
        seconds, before = round(nodes.wait_until_calm(300) - begun), moves()
        time.sleep(60)
        # The last range lies above all keys, and is not balanced.
        moved, ranges = moves() - before, nodes.ask("ranges")[:-1]
    leaders = [sum(it["leader_store"] == store for it in ranges) for store in range(1, 6)]
    replicas = [sum(store in stores_of(it) for it in ranges) for store in range(1, 6)]
    are_even = all(
        abs(it - mean(counts)) <= max(mean(counts) / 10, 1) for counts in (leaders, replicas) for it in counts
    )
    measured = {"balanced_s": seconds, "leaders": leaders, "replicas": replicas, "moves_afterwards": moved}
    return seconds <= 60 and not moved and are_even, measured


@figure("over 100 ranges by themselves, p99 of writes at most 3 times that before the first split")
def load(directory: Path) -> Outcome:
    wanted = setting("MIB", 2048) * 1024
    words = f"kv --ranges 1 --workers {setting('WORKERS', 16)} --keys 100000000 --value-size 1KiB"
    with running(directory) as nodes:
        nodes.configure(split_size="256MiB", split_load=0)
        # This is long enough to include flushes.
        runs = [nodes.run(15, words)]
        if nodes.ask("status")["ranges"] != 2:
            raise RuntimeError("a range was split too early")
        nodes.configure(split_size="16MiB")
        # There are few, long runs, of which the worst counts. Over many ranges, fewer writes share a round.
        rate = runs[0]["ops_per_s"] / 2.5
        while (written := sum(it["ops"] for it in runs)) < wanted:
            runs.append(nodes.run((wanted - written) / rate + 60, words))
            rate = runs[-1]["ops_per_s"]
        measured = {"written_mib": written // 1024, "ranges_at_end_of_load": nodes.ask("status")["ranges"]}
        nodes.until("over 100 ranges", lambda: nodes.ask("status")["ranges"] > 100, 120)
        measured["ranges"] = nodes.ask("status")["ranges"]
    before, during = runs[0]["p99_ms"], max(it["p99_ms"] for it in runs[1:])
    measured |= {"p99_before_ms": before, "p99_during_ms": during, "errors": sum(it["errors"] for it in runs)}
    return during <= 3 * before and not measured["errors"], measured


def resting_kib(nodes: Nodes, ranges: int) -> int:
    nodes.wait_until_quiesced(ranges)
    # The allocator returns pages within ten seconds of their last use.
    time.sleep(15)
    return sum(counter(node.pid, "status", "VmRSS") for node in nodes.nodes.values())


@figure(
    "init under 60 s; restart under 10 s; idle CPU of all nodes under 5 % of a core; a quiesced replica under 10 KiB; "
    "quiesced after 30 s, and 5 s to notice; p99 of first writes under 20 ms; all ranges served 1000 ms after a death"
)
def many(directory: Path) -> Outcome:
    # From 2,000 active replicas on, a node would not leave idle ones alone for 30 s.
    ranges, few, words = setting("RANGES", 10_000), 16, "kv --ranges 1800"
    with running(directory, ranges=few) as nodes:
        nodes.restart(1, 2, 3)
        nodes.wait_until_calm(300)
        few_kib = resting_kib(nodes, few)
    with running(directory, ranges=ranges) as nodes:
        nodes.configure(cold_after="30s")
        found: dict[str, float] = {"ranges": ranges, "init_ms": nodes.init_ms, "restart_ms": nodes.restart(1, 2, 3)}
        nodes.wait_until_calm(900)
        nodes.wait_until_swept(ranges)
        found["cold_replica_kib"] = round((resting_kib(nodes, ranges) - few_kib) / (3 * (ranges - few)), 2)
        found["idle_cpu_percent"] = nodes.idle_cpu_percent()
        nodes.run(1, words)
        nodes.wait_until_calm(900)
        nodes.run(5, f"{words} --workers 64")
        begun, found["woken_replicas"] = now_ms(), nodes.active()
        nodes.wait_until_quiesced(ranges)
        found["cold_ms"], before = now_ms() - begun, nodes.active()
        found["first_write_p99_ms"] = nodes.run(3, f"{words} --workers 1")["p99_ms"]
        found["first_writes"] = (nodes.active() - before) // 3
        nodes.wait_until_quiesced(ranges)
        led = Counter(it["leader_store"] for it in nodes.ask("ranges") if it["start_hex"].startswith(b"wkv_".hex()))
        [(store, found["ranges_of_killed"])] = led.most_common(1)
        writers = nodes.begin(5, f"{words} --workers 200 --log-level info")
        nodes.until("the load to begin", lambda: "starting the workload" in writers.output(), 120, interval=0.05)
        nodes.stop(store)
        run = writers.result()
    found |= {"after_kill_ms": run["max_range_gap_ms"], "errors_after_kill": run["errors"]}
    below = {"init_ms": 60_000, "restart_ms": 10_000, "idle_cpu_percent": 5, "cold_replica_kib": 10, "cold_ms": 35_000}
    below |= {"first_write_p99_ms": 20, "after_kill_ms": 1000, "errors_after_kill": 1}
    is_loaded = found["woken_replicas"] > 4000 and found["first_writes"] >= 300 and found["ranges_of_killed"] >= 200
    return is_loaded and all(found[name] < limit for name, limit in below.items()), found


@figure("fewer than 20 ranges are left after at most 900 s, and no operation of the load fails")
def merge(directory: Path) -> Outcome:
    first, runs = setting("RANGES", 1000), []
    with running(directory, ranges=first) as nodes:
        nodes.configure(merge_after="1s")
        begun = time.monotonic()
        while (ranges := nodes.ask("status")["ranges"]) >= 20 and time.monotonic() < begun + 900:
            say(f"{ranges} ranges")
            runs.append(nodes.run(20, "kv --ranges 1"))
        measured = {"from": first, "ranges": ranges, "merged_s": round(time.monotonic() - begun)}
    measured |= {"errors": sum(it["errors"] for it in runs), "max_gap_ms": max(it["max_gap_ms"] for it in runs)}
    return ranges < 20 and not measured["errors"], measured
