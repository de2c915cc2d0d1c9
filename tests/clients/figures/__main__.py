"""Measures the named figures, or all. The exit status is 0 if all hold."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

from figures.report import FIGURES, report

MODULES = ("data", "faults", "gateway", "growth", "ranges", "regions", "security", "terabyte")
# These import packages that install.sh must install first, with these arguments.
INSTALLED = {"console": ["console"], "formats": ["data"], "scans": [], "stall": ["juicefs"]}


def main(names: list[str]) -> int:
    for module in MODULES:
        import_module(f"figures.{module}")
    known = sorted([*FIGURES, *INSTALLED])
    if unknown := set(names) - set(known):
        sys.exit(f"there is no figure {unknown.pop()!r}; use {', '.join(known)}")
    holds = []
    for name in names or known:
        if name in INSTALLED:
            subprocess.run([Path(__file__).parents[1] / "install.sh", *INSTALLED[name]], stdout=sys.stderr, check=True)
            import_module(f"figures.{name}")
        holds.append(report(name))
    return 0 if all(holds) else 1


try:
    sys.exit(main(sys.argv[1:]))
except KeyboardInterrupt:
    sys.exit(130)
