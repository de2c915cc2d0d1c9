"""Draws the chart of docs/performance.md from that page's tables. Drawing needs matplotlib.

Usage: python3 tests/clients/docs/performance_chart.py
"""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGE = DOCS / "performance.md"
CHART = DOCS / "images/performance.svg"
# The sections whose first table is drawn.
SECTIONS = ("Against TiKV", "Against etcd", "Against PostgreSQL")
TICKS = (0.25, 0.5, 1, 2, 4, 8, 16)
FASTER, SLOWER = "#2166ac", "#d6604d"


def ratios(page: str, section: str) -> dict[str, float]:
    """The column `Ratio` of the section's first table, by case."""
    table = re.search(rf"^## {section}\n(?:[^|#\n].*\n|\n)*((?:\|.*\n)+)", page, re.MULTILINE)
    if not table:
        raise ValueError(f"{PAGE.name} has no table under the heading {section!r}")
    header, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in table[1].splitlines())
    return {row[0]: float(row[header.index("Ratio")]) for row in rows}


def describe(page: str) -> str:
    """The chart as text, which the image holds as its description."""
    return " ".join(f"{name}: {case}: {ratio}." for name in SECTIONS for case, ratio in ratios(page, name).items())


def draw(page: str) -> None:
    # The tests import this module, and do not install matplotlib.
    from matplotlib import pyplot

    # A fixed salt gives the same file for the same figures.
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "cribwork", "font.size": 9})
    tables = [ratios(page, section) for section in SECTIONS]
    heights = [len(table) for table in tables]
    size = (8, 1.2 + sum(heights) / 4.5)
    figure, panels = pyplot.subplots(len(tables), sharex=True, height_ratios=heights, figsize=size, layout="tight")
    for panel, section, table in zip(panels, SECTIONS, tables, strict=True):
        colours = [FASTER if ratio >= 1 else SLOWER for ratio in table.values()]
        panel.barh(list(table), [ratio - 1 for ratio in table.values()], left=1, color=colours)
        panel.set_title(section, loc="left", fontweight="bold")
        panel.set_xscale("log")
        panel.set_xticks(TICKS, [str(tick) for tick in TICKS])
        panel.minorticks_off()
        panel.grid(axis="x", alpha=0.3)
        panel.axvline(1, color="black", linewidth=0.8)
        panel.spines[["top", "right"]].set_visible(False)
        panel.invert_yaxis()
    panels[-1].set_xlabel("Cribwork's rate divided by the other system's (logarithmic scale)")
    figure.savefig(CHART, metadata={"Date": None, "Description": describe(page)})


if __name__ == "__main__":
    draw(PAGE.read_text(encoding="utf-8"))
