"""Running a measurement and reporting it as the scripts in tests/figures do."""

import json
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

# Whether the figure holds, and what was measured.
Outcome = tuple[bool, dict[str, object]]


def say(text: str) -> None:
    print(f"{Path(sys.argv[0]).stem}: {text}", file=sys.stderr)


def report(figure: str, wanted: str, measure: Callable[[Path], Outcome]) -> NoReturn:
    """Measure in a temporary directory, print one line of JSON, and exit with 0 if the figure holds."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="cribwork-figures."))
    try:
        holds, measured = measure(directory)
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        traceback.print_exc()
        holds, measured = False, {"error": str(error)}
    finally:
        if os.environ.get("KEEP"):
            say(f"data and logs are in {directory}")
        else:
            shutil.rmtree(directory)
    print(json.dumps({"figure": figure, "holds": holds, **measured, "wanted": wanted}, separators=(",", ":")))
    sys.exit(0 if holds else 1)
