"""The medians of all runs as a Markdown table."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median

from compare.cases import Case
from compare.sample import Sample

CRIBWORK = "cribwork"
HEADER = (
    *("Case", "System", "Ops/s", "Lowest to highest", "Cribwork's ratio"),
    *("p50 ms", "p99 ms", "CPU µs/op", "CPU ratio", "Notes"),
)

# The runs of one case, by system.
Runs = Mapping[str, Sequence[Sample]]


def render(results: Iterable[tuple[Case, Runs]]) -> str:
    rows = [HEADER, *(row for case, runs in results for row in _rows(case, runs))]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths, strict=True))} |" for row in rows)


def _rows(case: Case, runs: Runs) -> list[tuple[str, ...]]:
    ours = median(sample.ops_per_s for sample in runs[CRIBWORK])
    our_cpu_us = _cpu_us(runs[CRIBWORK])
    rows: list[tuple[str, ...]] = []
    for system, samples in runs.items():
        rates = [sample.ops_per_s for sample in samples]
        notes = [form.format(median(sample.more[form] for sample in samples)) for form in samples[0].more]
        notes += [form.format(max(sample.peaks[form] for sample in samples)) for form in samples[0].peaks]
        cpu_us = _cpu_us(samples)
        if errors := sum(sample.errors for sample in samples):
            notes.append(f"{errors:,} errors")
        rows.append(
            (
                "" if rows else str(case),
                system,
                _rate(median(rates)),
                f"{_rate(min(rates))} to {_rate(max(rates))}",
                "" if system == CRIBWORK else f"{ours / median(rates):.2f}",
                _latency(sample.p50_ms for sample in samples),
                _latency(sample.p99_ms for sample in samples),
                f"{cpu_us:,.1f}" if cpu_us else "",
                f"{our_cpu_us / cpu_us:.2f}" if our_cpu_us and cpu_us and system != CRIBWORK else "",
                ", ".join(notes),
            )
        )
    return rows


def _cpu_us(samples: Sequence[Sample]) -> float:
    return median(sample.cpu_s / sample.ops for sample in samples) * 1e6


def _rate(rate: float) -> str:
    return f"{rate:,.{2 if rate < 10 else 0}f}"


def _latency(values: Iterable[float | None]) -> str:
    known = [value for value in values if value is not None]
    if not known:
        return ""
    middle = median(known)
    return f"{middle:.{2 if abs(middle) < 1 else 1}f}"
