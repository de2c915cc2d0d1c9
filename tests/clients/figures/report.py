"""Running a measurement, and reporting it as one line of JSON."""

import json
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Whether the figure holds, and what was measured.
Outcome = tuple[bool, dict[str, Any]]
Measure = Callable[[Path], Outcome]

# Each figure's target and function, by name.
FIGURES: dict[str, tuple[str, Measure]] = {}


def figure(wanted: str, name: str = "") -> Callable[[Measure], Measure]:
    """Register a function that measures in a directory, under `name` or its own."""

    def register(measure: Measure) -> Measure:
        FIGURES[name or measure.__name__] = (wanted, measure)
        return measure

    return register


def setting(name: str, default: int) -> int:
    return int(os.environ.get(name) or default)


def pick(fields: dict[str, Any], names: str) -> dict[str, Any]:
    return {name: fields[name] for name in names.split()}


def say(text: object) -> None:
    print(f"figures: {text}", file=sys.stderr)


def report(name: str) -> bool:
    """Measure in a temporary directory, print the result, and return whether the figure holds."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    wanted, measure = FIGURES[name]
    directory = Path(tempfile.mkdtemp(prefix="cribwork-figures."))
    try:
        holds, measured = measure(directory)
    except Exception as error:
        traceback.print_exc()
        holds, measured = False, {"error": str(error)}
    finally:
        if os.environ.get("KEEP"):
            say(f"data and logs are in {directory}")
        else:
            shutil.rmtree(directory)
    print(json.dumps({"figure": name, "holds": holds, **measured, "wanted": wanted}, separators=(",", ":")), flush=True)
    return holds
