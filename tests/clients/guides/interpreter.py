"""The reader's Python session, in which each block of a guide sees the variables of the earlier ones.

Each line of stdin names a file with a block. The block's output goes to a file with the suffix `.out`, and its exit
status to stdout.
"""

import sys
import traceback
from contextlib import redirect_stdout
from pathlib import Path


def run(block: Path, variables: dict[str, object]) -> int:
    with block.with_suffix(".out").open("w") as output, redirect_stdout(output):
        try:
            exec(compile(block.read_text(), block, "exec"), variables)
        except Exception:
            traceback.print_exc(file=output)
            return 1
    return 0


if __name__ == "__main__":
    session: dict[str, object] = {"__name__": "__main__"}
    for line in sys.stdin:
        print(run(Path(line.strip()), session), flush=True)
