"""The command line, and the order of runs."""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from compare import applications, cases, cribwork, dragonboat, etcd, go_load, namespace, postgres, programs, table, tikv
from compare.cases import Case
from compare.sample import Load, Sample, output_of
from harness.process import tail

WARM_UP_S = 2
# These start from new nodes, or warm up in each run or through their control.
NO_WARM_UP = (*cases.ON_NEW_CLUSTER, "api-failover", cases.WAKE, cases.BESIDE_WAITERS, cases.EXPIRE, cases.EXPIRE_DISK)
USAGE = 64

Start = Callable[[Case, Path], AbstractContextManager[Load]]


def find(system: str) -> tuple[Start, str]:
    """Return how to start a system, and its version. This builds it if necessary."""
    if system == "dragonboat":
        modules = output_of(["go", "version", "-m", programs.go(system)])
        return dragonboat.start, re.findall(r"lni/dragonboat\S*\s+(\S+)", modules)[0]
    if system == cases.TIKV:
        return tikv.start, tikv.version()
    start: Start
    if system == "postgres":
        start, binary = postgres.start, str(programs.postgres() / "postgres")
    elif system.startswith("etcd"):
        binary = programs.current_etcd() if system == "etcd" else programs.debian_etcd()
        start = partial(etcd.start, binary)
    else:
        binary = programs.baseline() if system == cases.BASELINE else programs.rust("cribwork")
        start = partial(cribwork.start, binary)
    return start, output_of([binary, "--version"]).splitlines()[0]


@contextmanager
def logs_on_failure(directory: Path) -> Iterator[None]:
    """Print the end of each server's log after an error, because the directory is then deleted."""
    try:
        yield
    except Exception:
        for log in sorted(directory.glob("*/*.log")):
            print(f"== {log.relative_to(directory)}\n{tail(log, 5)}", file=sys.stderr)
        raise


def warm_up(load: Load) -> None:
    """go-ycsb's first run is short, because it only finds the rate."""
    deadline = time.monotonic() + WARM_UP_S
    while time.monotonic() < deadline:
        load(WARM_UP_S)


def measure(case: Case, starts: dict[str, Start], runs: int, seconds: float) -> table.Runs:
    """Start all systems of the case with new data, and run them in turn, so that a slow minute affects them alike."""
    with ExitStack() as stack:
        parent = stack.enter_context(tempfile.TemporaryDirectory(prefix="cribwork-peers.", dir=os.environ.get("DATA")))
        stack.enter_context(logs_on_failure(Path(parent)))
        if case.work == cases.FILL:
            (directory := Path(parent, table.CRIBWORK).resolve()).mkdir()
            return namespace.measure_filled(programs.rust("cribwork"), case, directory, runs, seconds)
        loads: dict[str, Load] = {}
        for system in (table.CRIBWORK, *case.peers):
            if system == cases.CLIENT_GO:
                loads[system] = go_load.through_client_go(loads[table.CRIBWORK])
            elif system in cases.CONTROLS:
                loads[system] = applications.control(loads[table.CRIBWORK], system)
            else:
                (directory := Path(parent, system).resolve()).mkdir()
                own_case = replace(case, peers=()) if system == cases.UNENCRYPTED else case
                loads[system] = stack.enter_context(starts[system](own_case, directory))
            if system in cases.CONTROLS or (case.work not in NO_WARM_UP and system != "dragonboat"):
                warm_up(loads[system])
        samples: dict[str, list[Sample]] = {system: [] for system in loads}
        for run in range(1, runs + 1):
            # The order alternates, because a system's background work may outlast its run.
            for system in list(loads)[:: 1 if run % 2 else -1]:
                sample = loads[system](seconds)
                if not sample.ops:
                    raise RuntimeError(f"{system} completed no operation")
                samples[system].append(sample)
                print(f"{case}, run {run} of {runs}: {system} {sample.ops_per_s:,.0f}/s", file=sys.stderr)
        return samples


def positive(text: str) -> int:
    if (number := int(text.removesuffix("s"))) < 1:
        raise ValueError(text)
    return number


def main() -> int:
    parser = argparse.ArgumentParser("compare.sh", description="Measures Cribwork and its peers (benches/README.md).")
    parser.add_argument(
        "cases", nargs="*", help=f"a group ({', '.join(cases.GROUPS)}), or a workload; then [,NAME=VALUE...]"
    )
    parser.add_argument("--runs", type=positive, default=os.environ.get("RUNS", "5"), help="runs of each case")
    parser.add_argument("--duration", type=positive, default=os.environ.get("DURATION", "5"), help="seconds per run")
    options = parser.parse_args()
    try:
        chosen = cases.expand(options.cases)
        systems = dict.fromkeys(system for case in chosen for system in (table.CRIBWORK, *case.peers))
        found = {system: find(system) for system in systems if system not in (cases.CLIENT_GO, *cases.CONTROLS)}
    except (ValueError, RuntimeError, subprocess.CalledProcessError) as error:
        print(f"compare.sh: {error}", file=sys.stderr)
        return USAGE

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    starts = {system: start for system, (start, _) in found.items()}
    results, status = [], 0
    for case in chosen:
        try:
            results.append((case, measure(case, starts, options.runs, options.duration)))
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            print(f"compare.sh: {case} failed: {error}", file=sys.stderr)
            status = 1
        except KeyboardInterrupt:
            status = 130
            break
    print(table.render(results))
    cores = len(os.sched_getaffinity(0))
    print(f"\nMedians of {options.runs} runs on {cores} cores. Timed runs last {options.duration} s.")
    print("\n".join(f"{system}: {version}" for system, (_, version) in found.items()))
    return status


if __name__ == "__main__":
    sys.exit(main())
