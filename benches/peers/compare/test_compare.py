"""The parts of the comparison that need no server."""

import os
import subprocess
import sys

import pytest

from compare import applications, cases, table, ycsb
from compare.cases import Case
from compare.sample import RETRIES, Sample, from_report
from harness.usage import cpu_seconds


def test_every_group_parses():
    for group, texts in cases.GROUPS.items():
        assert len(cases.expand([group])) == len(texts)


def test_a_case_in_two_groups_runs_once():
    assert cases.expand(["transfers", "bank-serializable"]) == cases.expand(["transfers"])


def test_settings_after_a_group_override_those_of_its_cases():
    assert cases.expand(["hot-locks,workers=8,peers=baseline", "sustained,mib=1"]) == [
        Case("pessimistic", workers=8, ranges=8, accounts=10, peers=("baseline",)),
        Case("sustained", mib=1, kib=1),
    ]


def test_declined_transfers_do_not_count():
    report = {"ops": 100, "committed": 80, "ops_per_s": 50, "conflicts": 8, "errors": 0, "p50_ms": 1, "p99_ms": 2}
    assert from_report(report) == Sample(80, 40, p50_ms=1, p99_ms=2, more={RETRIES: 0.1})


def test_a_case_has_settings_and_peers():
    assert cases.expand(["put,ranges=1000,rtt=2,peers=etcd+baseline"]) == [
        Case("put", ranges=1000, rtt=2, peers=("etcd", "baseline"))
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("putt", "is neither a group"),
        ("put,cores=3", "is not a setting: use peers, workers"),
        ("put,workers=0", "from 1 to 4096, not '0'"),
        ("put,workers", "from 1 to 4096, not ''"),
        ("get,peers=postgres", "not a peer for get: use etcd"),
        ("transfer,peers=postgres,rtt=2", "postgres cannot run with rtt"),
        ("api-put,rtt=2", "api-put cannot run with rtt"),
        ("api-put,nodes=1", "only api-fill and sustained take nodes"),
        ("put,accounts=10", "only transfer, pessimistic, one-shot, go-transfer, .* take accounts"),
        ("one-shot,peers=etcd", "not a peer for one-shot: use postgres"),
        ("put,peers=tikv", "not a peer for put: use etcd"),
        ("go-order,peers=client-go", "not a peer for go-order: use tikv"),
        ("queue,peers=add", "not a peer for queue"),
        ("notify,rtt=2", "notify cannot run with rtt"),
        ("api-fill,peers=baseline", "api-fill takes no peers"),
    ],
)
def test_a_wrong_case_says_what_would_be_right(text, message):
    with pytest.raises(ValueError, match=message):
        cases.parse(text)


def test_the_table_has_medians_and_ratios():
    ours = [Sample(1000, rate, p50_ms=1, p99_ms=2, cpu_s=0.05, more={"{:.0f} s": rate}) for rate in (900, 3000, 1000)]
    theirs = [Sample(500, 400, errors=2, cpu_s=0.1)] * 3
    lines = table.render([(Case("put", rtt=2), {"cribwork": ours, "etcd": theirs})]).splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines[2:]]
    assert [row[0] for row in rows] == ["put, 64 workers, 16 ranges, 2 ms", ""]
    assert [row[1:] for row in rows] == [
        ["cribwork", "1,000", "900 to 3,000", "", "1.0", "2.0", "50.0", "", "1000 s"],
        ["etcd", "400", "400 to 400", "2.50", "", "", "200.0", "0.25", "6 errors"],
    ]


def test_the_table_has_peaks_and_small_figures():
    runs = [Sample(1, rate, p50_ms=-0.25, peaks={"longest {:.0f} ms": 1000 / rate}) for rate in (0.5, 2, 4)]
    line = table.render([(Case("api-failover"), {"cribwork": runs})]).splitlines()[2]
    cells = [cell.strip() for cell in line.split("|")[3:-1]]
    assert cells == ["2.00", "0.50 to 4.00", "", "-0.25", "", "", "", "longest 2000 ms"]


def test_disk_use_is_the_mean_of_each_quarter():
    assert list(applications.disk_notes([1, 3, 5, 7, 8, 8, 9, 7, 8]).values()) == [2, 6, 8, 8]


def test_ycsb_counts_real_errors_only():
    def row(name, count, rate):
        return f'{{"Operation":"{name}","Count":"{count}","OPS":"{rate}","50th(us)":"1500","99th(us)":"{count}000"}}'

    summary = ",".join([row("INSERT", 3, 1.5), row("SCAN_ERROR", 8, 4), row("TOTAL", 3, 1.5)])
    errors = ["operation err: unexpected number of result for key [u:1]"] * 7 + ["operation err: timed out"]
    assert ycsb.parse("\n".join([*errors, f"[{summary}]"])) == Sample(10, 5.0, errors=1, p50_ms=1.5, p99_ms=8.0)


def test_cpu_time_includes_children_that_have_exited():
    before = cpu_seconds([os.getpid()])
    subprocess.run([sys.executable, "-c", "import time\nwhile time.process_time() < 0.3: pass"], check=True)
    assert cpu_seconds([os.getpid()]) - before > 0.25
