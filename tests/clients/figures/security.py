"""What TLS and rights cost.

Two clusters of one binary differ by several percent. So the kinds of cluster take turns, each time with a new one, and
their medians are compared. Rights are measured within each cluster that has TLS, by pairs of runs.
"""

import os
import subprocess
from collections import defaultdict
from pathlib import Path
from statistics import median

from figures.nodes import Nodes, running
from figures.report import Outcome, figure, setting
from harness.process import environment

USER, API, FIELDS = "bench", os.environ.get("API", "raw"), ("ops_per_s", "cpu_us_per_op")
# There are few keys, because a run with reads first loads them all, and that counts as CPU time.
KV = f"kv --api {API} --workers {setting('WORKERS', 64)} --read-percent {setting('READ_PERCENT', 50)} --keys 10000"


def run(nodes: Nodes, *flags: str) -> dict[str, float]:
    """With `--ranges 1` the workload leaves the ranges as they are, and needs no cluster right."""
    before = nodes.cpu_seconds()
    done = nodes.run(setting("RUN_SECONDS", 5), f"{KV} --ranges 1", *flags)
    if done["errors"]:
        raise RuntimeError(f"operations have failed: {done}")
    return {"ops_per_s": done["ops_per_s"], "cpu_us_per_op": (nodes.cpu_seconds() - before) * 1e6 / done["ops"]}


@figure("TLS keeps 90 % of the throughput, and rights 98 % of that; plaintext keeps 99 % of a baseline's")
def security(directory: Path) -> Outcome:
    certificates, baseline = directory / "certs", os.environ.get("BASELINE")
    for words in "init", "node 127.0.0.1", "user root", f"user {USER}":
        command = [os.environ["CRIBWORK"], "cert", *words.split(), "--certs-dir", str(certificates)]
        subprocess.run(command, stdout=subprocess.DEVNULL, env=environment(), check=True)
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
                grants = f"role grant {USER} write --space {API} --prefix wkv_", f"user grant {USER} {USER}"
                for words in f"user create {USER}", f"role create {USER}", *grants:
                    nodes.ask(*words.split())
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
