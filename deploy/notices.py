"""Print the licences of the third-party code in the binary. Those of the console's libraries are read from stdin."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice", re.IGNORECASE)

# The licences of the C and C++ libraries that these crates contain.
BUNDLED = {
    "librocksdb-sys": ["rocksdb/LICENSE.Apache", "rocksdb/LICENSE.leveldb"],
    "lz4-sys": ["liblz4/lib/LICENSE"],
    "tikv-jemalloc-sys": ["jemalloc/COPYING"],
}

INTRODUCTION = """\
Cribwork contains Rust's standard library (MIT OR Apache-2.0) and the following
crates. Their licence files follow the list. Where a crate has none, the standard
text of its licence applies.
"""


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, text=True)


def linked_crates() -> list[Any]:
    """Return the metadata of the third-party crates in the binary."""
    # `cargo metadata` alone would include what only the tests' features need.
    tree = cargo("tree", "--package=cribwork-cli", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(cargo("metadata", "--format-version=1", "--filter-platform=host-tuple"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], f"v{crate['version']}") in linked]


def section(title: str, text: str) -> str:
    return f"\n{'=' * 80}\n{title}\n{'-' * 80}\n{text}"


def main() -> None:
    print(INTRODUCTION)
    users: defaultdict[str, list[str]] = defaultdict(list)
    for crate in linked_crates():
        title = f"{crate['name']} {crate['version']}"
        print(f"{title} ({crate['license']}) {crate['repository'] or ''}".rstrip())
        directory = Path(crate["manifest_path"]).parent
        files = sorted(path.name for path in directory.iterdir() if path.is_file() and LICENCE_FILE.match(path.name))
        if not files and crate["authors"]:
            print(f"    by {', '.join(crate['authors'])}")
        for name in files + BUNDLED.get(crate["name"], []):
            users[(directory / name).read_text(errors="replace").strip()].append(f"{title}: {name}")
    for text, titles in users.items():
        print(section("\n".join(titles), text))
    print(section("Libraries of the web console", sys.stdin.read()))


if __name__ == "__main__":
    main()
