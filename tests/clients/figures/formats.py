"""The peak memory of `import` in each format, for a small and a large input.

The rows have distinct keys and go to a real node. They come through a pipe and compress well, so little disk is used.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from data.commands import Cli
from figures.report import Outcome, figure, say
from harness.cluster import Cluster, started
from harness.process import environment

SIZES_MIB = int(os.environ.get("SMALL_MIB", "100")), int(os.environ.get("MIB", "1024"))
RATIO_MAX = 1.5
# Keys and values are also valid base64.
VALUE = "text" * (int(os.environ.get("VALUE_BYTES", "1024")) // 4)
BLOCK_ROWS = 1000


@dataclass(frozen=True)
class Format:
    row: str
    start: str = ""
    between: str = "\n"
    end: str = "\n"
    encoding: str = "utf-8"
    compressor: str = ""

    def blocks(self, size: int) -> Iterator[bytes]:
        """Yield blocks of rows, with at least `size` bytes in all."""
        block = self.between.join(self.row % (f"########{row:04}", VALUE) for row in range(BLOCK_ROWS))
        for number in range(size // len(block.encode(self.encoding)) + 1):
            text = (self.between if number else self.start) + block.replace("########", f"{number:08}")
            yield text.encode(self.encoding)


LINES = Format('{"key":"%s","value":"%s"}')
CSV = Format('%s,"%s"', "key,value\n")
FORMATS = {
    "jsonl": LINES,
    "array": Format(LINES.row, "[", ",", "]"),
    "indented_documents": Format('{\n "key": "%s",\n "value": {\n  "text": "%s"\n }\n}', "[\n", ",\n", "\n]"),
    "etcd": Format(LINES.row, '{"header":{},"kvs":[', ",", "]}"),
    "csv": CSV,
    "tsv_utf16": Format("%s\t%s", "\ufeffkey\tvalue\r\n", "\r\n", encoding="utf-16-le"),
    "csv_gzip": replace(CSV, compressor="gzip -1"),
    "jsonl_zstd": replace(LINES, compressor="zstd"),
}


def import_once(cluster: Cluster, form: Format, mib: int) -> tuple[float, float]:
    """Return the command's peak RSS in MiB, and its seconds."""
    usage = cluster.directory / "usage"
    words = Cli(cluster.endpoints).command(os.environ.get("API", "kv"), "import", "--output=json")
    # A direct child's peak would include the memory of this process.
    command = ["/usr/bin/time", "-o", str(usage), "-f", "%M %e", *words]
    if form.compressor:
        command = ["sh", "-c", f'{form.compressor} | "$@"', "sh", *command]
    rows = 0
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment()) as process:
        assert process.stdin
        for block in form.blocks(mib << 20):
            process.stdin.write(block)
            rows += BLOCK_ROWS
        answer, _ = process.communicate(form.end.encode(form.encoding))
    if process.returncode != 0 or json.loads(answer)["rows"] != rows:
        raise RuntimeError(f"the import of {rows} rows printed {answer!r}")
    kib, seconds = map(float, usage.read_text().split())
    return round(kib / 1024, 1), seconds


@figure(f"the large import takes at most {RATIO_MAX} times the memory of the small one", "formats")
def measure(directory: Path) -> Outcome:
    results: dict[str, dict[str, float]] = {}
    for name in os.environ.get("FORMATS", "").split() or FORMATS:
        (directory / name).mkdir()
        with started(Cluster(directory / name, stores=[1])) as cluster:
            (small, _), (large, seconds) = (import_once(cluster, FORMATS[name], mib) for mib in SIZES_MIB)
        shutil.rmtree(directory / name / "node1")
        results[name] = {"small_rss_mib": small, "large_rss_mib": large, "seconds": seconds}
        say(f"{name}: {results[name]}")
    ratio = max(it["large_rss_mib"] / it["small_rss_mib"] for it in results.values())
    return ratio <= RATIO_MAX, {"input_mib": SIZES_MIB, "ratio": round(ratio, 2), **results}
