"""go-ycsb's workloads through its own drivers, with their default settings."""

import json
import re
from functools import cache
from pathlib import Path

from compare import programs
from compare.cases import Case
from compare.sample import Load, Sample, output_of

# A guess, which only sets the length of the warm-up.
FIRST_RATE = 500
# The etcd driver receives a scan's rows, and then compares its limit with the number of all later keys.
SPURIOUS_ERROR = "unexpected number of result"


@cache
def _workloads() -> Path:
    module = programs.ROOT / "tests/clients/ycsb"
    location = output_of(["go", "-C", module, "list", "-m", "-f", "{{.Dir}}", "github.com/pingcap/go-ycsb"])
    return Path(location.strip()) / "workloads"


def split_keys(ranges: int) -> list[bytes]:
    """Bounds that divide the keys evenly: a key ends with a 63-bit hash in decimal, usually 19 digits.

    The hashes of small numbers are close to each other, so few of the ranges get rows.
    """
    lowest, highest = 10**18, 2**63
    return [f"u:{lowest + (highest - lowest) * part // ranges}".encode() for part in range(1, ranges)]


def prepare(case: Case, driver: list[str]) -> Load:
    """Insert the rows. go-ycsb runs a number of operations, so each run derives its number from the previous rate."""

    def run(phase: str, operations: int) -> Sample:
        command: list[object] = [programs.ycsb(), phase, _workloads() / f"workload{case.work[-1]}", *driver]
        command += [f"recordcount={case.keys}", f"operationcount={operations}", f"threadcount={case.workers}"]
        # The prefix is short, so that encoded bounds divide the keys.
        command += ["table=u", "keyprefix=", "outputstyle=json", "silence=false", "measurement.interval=86400"]
        # go-ycsb's own workload E scans one row. YCSB's scans up to 100.
        return parse(output_of([*command, "maxscanlength=100"]))

    if (loaded := run("load", case.keys)).errors:
        raise RuntimeError(f"{loaded.errors} of go-ycsb's {case.keys} inserts failed")
    rate: float = FIRST_RATE

    def load(seconds: float) -> Sample:
        nonlocal rate
        sample = run("run", max(case.workers, int(rate * seconds)))
        rate = sample.ops_per_s
        return sample

    return load


def parse(output: str) -> Sample:
    """Read go-ycsb's summary. The latencies are those of the most frequent operation."""
    rows = [row for row in json.loads(re.findall(r'^\[\{".*', output, re.MULTILINE)[-1]) if row["Operation"] != "TOTAL"]
    errors = sum(SPURIOUS_ERROR not in line for line in re.findall(r"^operation err: .*", output, re.MULTILINE))
    main = max(rows, key=lambda row: int(row["Count"]))
    ops = sum(int(row["Count"]) for row in rows) - errors
    seconds = int(main["Count"]) / float(main["OPS"])
    return Sample(ops, ops / seconds, errors, int(main["50th(us)"]) / 1e3, int(main["99th(us)"]) / 1e3)
