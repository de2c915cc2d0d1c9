"""What TLS and rights cost.

Two clusters of one binary differ by several percent. So the kinds of cluster take turns, each time with a new one, and
their medians are compared. Rights are measured within each cluster that has TLS, by pairs of runs.
"""

import os
import subprocess
from collections import defaultdict
from pathlib import Path
from statistics import median

from figures.nodes import Nodes, go_program, running
from figures.report import Outcome, figure, setting
from harness.process import environment

USER, API, FIELDS = "bench", os.environ.get("API", "raw"), ("ops_per_s", "cpu_us_per_op")
WARM_UP_SECONDS = 3
# There are few keys, because a run with reads first loads them all, and that counts as CPU time.
KV = f"kv --api {API} --workers {setting('WORKERS', 64)} --read-percent {setting('READ_PERCENT', 50)} --keys 10000"


def run(nodes: Nodes, *flags: str) -> dict[str, float]:
    """With `--ranges 1` the workload leaves the ranges as they are, and needs no cluster right."""
    before = nodes.cpu_seconds()
    done = nodes.run(setting("RUN_SECONDS", 5), f"{KV} --ranges 1", *flags)
    if done["errors"]:
        raise RuntimeError(f"operations have failed: {done}")
    return {"ops_per_s": done["ops_per_s"], "cpu_us_per_op": (nodes.cpu_seconds() - before) * 1e6 / done["ops"]}


def issue(directory: Path) -> Path:
    certificates = directory / "certs"
    for words in "init", "node 127.0.0.1", "user root", f"user {USER}":
        command = [os.environ["CRIBWORK"], "cert", *words.split(), "--certs-dir", str(certificates)]
        subprocess.run(command, stdout=subprocess.DEVNULL, env=environment(), check=True)
    return certificates


def enrol(nodes: Nodes, space: str, prefix: str) -> None:
    for words in f"user create {USER}", f"role create {USER}", f"user grant {USER} {USER}":
        nodes.ask(*words.split())
    nodes.ask("role", "grant", USER, "write", "--space", space, "--prefix", prefix)


@figure("TLS keeps 90 % of the throughput, and rights 98 % of that; plaintext keeps 99 % of a baseline's")
def security(directory: Path) -> Outcome:
    certificates, baseline = issue(directory), os.environ.get("BASELINE")
    kinds = ["plaintext", "tls", *["baseline"] * bool(baseline)]
    runs: dict[str, list[dict[str, float]]] = defaultdict(list)
    for turn in range(setting("CLUSTERS", 5)):
        for kind in kinds[turn % len(kinds) :] + kinds[: turn % len(kinds)]:
            binary, tls = baseline if kind == "baseline" else None, certificates if kind == "tls" else None
            with running(directory, binary=binary, certificates=tls) as nodes:
                nodes.configure(split_load=0)
                nodes.run(2, f"{KV} --ranges 16")
                if not tls:
                    runs[kind] += [run(nodes) for _ in range(setting("RUNS", 3))]
                    continue
                enrol(nodes, API, "wkv_")
                for pair in range(turn, turn + setting("RUNS", 3)):
                    # A cluster slows down as its data grows, so each variant goes first in every other pair.
                    for variant in ("rights", "tls") if pair % 2 else ("tls", "rights"):
                        nodes.configure(auth="on" if variant == "rights" else "off")
                        runs[variant].append(run(nodes, "--user", USER))
    found = {f"{kind}_{field}": median(it[field] for it in runs[kind]) for kind in runs for field in FIELDS}
    for field, name in zip(FIELDS, ("percent", "cpu_percent"), strict=True):
        for kind, base in [("tls", "plaintext"), *[("plaintext", "baseline")] * bool(baseline)]:
            found[f"{kind}_{name}"] = 100 * found[f"{kind}_{field}"] / found[f"{base}_{field}"]
        pairs = zip(runs["rights"], runs["tls"], strict=True)
        found[f"rights_{name}"] = median(100 * on[field] / off[field] for on, off in pairs)
    holds = found["tls_percent"] >= 90 and found["rights_percent"] >= 98 and found.get("plaintext_percent", 100) >= 99
    return holds, {name: round(value, 1) for name, value in found.items()}


@figure("with `auth` on, client-go's transfers keep 0.95 of their rate", "transfers-with-rights")
def transfers_with_rights(directory: Path) -> Outcome:
    """With `auth` on, a node asks the primary of each lock that client-go resolves or reads past."""
    go_program()
    certificates = issue(directory)
    identity = f"-ca {certificates}/ca.crt -cert {certificates}/user.{USER}.crt -key {certificates}/user.{USER}.key"
    transfer = f"transfer -keys {setting('ACCOUNTS', 1000)} -workers {setting('WORKERS', 64)} {identity}"
    rates: dict[str, list[float]] = {"on": [], "off": []}
    with running(directory, certificates=certificates) as nodes:
        nodes.configure(split_load=0)
        # The Go program has the keys of this workload, which splits the ranges and balances their leaders.
        nodes.run(1, "bank --ranges 16")
        nodes.wait_until_calm(nodes.patience)
        enrol(nodes, "txn", "bank")
        nodes.run_go(WARM_UP_SECONDS, transfer)
        for pair in range(setting("PAIRS", 8)):
            # A cluster slows down as its data grows, so each variant goes first in every other pair.
            for auth in ("on", "off") if pair % 2 else ("off", "on"):
                nodes.configure(auth=auth)
                rates[auth].append(nodes.run_go(setting("RUN_SECONDS", 5), transfer)["per_s"])
    ratios = [on / off for on, off in zip(rates["on"], rates["off"], strict=True)]
    found = {"ratio": median(ratios), "ratio_min": min(ratios), "ratio_max": max(ratios)}
    found |= {f"{auth}_per_s": median(values) for auth, values in rates.items()}
    return found["ratio"] >= 0.95, {name: round(value, 3) for name, value in found.items()}
