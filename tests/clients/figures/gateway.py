"""Transfers through Cribwork's Go client, beside client-go on the same cluster."""

import resource
from pathlib import Path
from statistics import median

from figures.nodes import Nodes, go_program, running
from figures.report import Outcome, figure, setting

OURS, THEIRS = "cribwork", "client-go"
WORKERS, ACCOUNTS, WARM_UP_SECONDS = setting("WORKERS", 64), 1000, 3
# The bank's ranges all begin before this prefix, so the last one holds its keys.
ONE_RANGE = "-prefix z"


def counters(nodes: Nodes) -> tuple[float, float, int]:
    """Return the CPU seconds of the nodes and of the loads that have ended, and the commits without a second phase."""
    loads = resource.getrusage(resource.RUSAGE_CHILDREN)
    commits = nodes.metric("kv_commits_total") - nodes.metric(r'kv_requests_total\{kind="kv_commit"\}')
    return nodes.cpu_seconds(), loads.ru_utime + loads.ru_stime, commits


def run(nodes: Nodes, client: str, seconds: int, flags: str = "") -> dict[str, float]:
    before = counters(nodes)
    done = nodes.run_go(seconds, f"transfer -client {client} -keys {ACCOUNTS} -workers {WORKERS} {flags}")
    node_cpu, client_cpu, commits = (new - old for old, new in zip(before, counters(nodes), strict=True))
    return {
        "per_s": done["per_s"],
        "node_cpu_us_per_op": node_cpu * 1e6 / done["operations"],
        "client_cpu_us_per_op": client_cpu * 1e6 / done["operations"],
        "conflicts_per_op": done.get("conflicts", 0) / done["operations"],
        "one_phase_share": commits / done["operations"],
    }


@figure("the Go client reaches 0.8 of client-go's rate; its transfers within one range commit in one phase")
def gateway(directory: Path) -> Outcome:
    go_program()
    runs: dict[str, list[dict[str, float]]] = {OURS: [], THEIRS: []}
    with running(directory) as nodes:
        nodes.configure(split_load=0)
        # The Go program has the keys of this workload, which splits the ranges and balances their leaders.
        nodes.run(1, "bank --ranges 16")
        nodes.wait_until_calm(nodes.patience)
        for client in runs:
            run(nodes, client, WARM_UP_SECONDS)
        for pair in range(setting("PAIRS", 6)):
            # A cluster slows down as its data grows, so each client goes first in every other pair.
            for client in (OURS, THEIRS) if pair % 2 else (THEIRS, OURS):
                runs[client].append(run(nodes, client, setting("RUN_SECONDS", 7)))
        within_range = run(nodes, OURS, WARM_UP_SECONDS, ONE_RANGE)["one_phase_share"]
    ratios = [ours["per_s"] / theirs["per_s"] for ours, theirs in zip(runs[OURS], runs[THEIRS], strict=True)]
    found = {"ratio": median(ratios), "ratio_min": min(ratios), "ratio_max": max(ratios)}
    for client, results in runs.items():
        found |= {f"{client.replace('-', '_')}_{name}": median(it[name] for it in results) for name in results[0]}
    found["one_range_one_phase_share"] = within_range
    return found["ratio"] >= 0.8 and within_range >= 0.99, {name: round(value, 3) for name, value in found.items()}
