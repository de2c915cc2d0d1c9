"""Stand-ins for `pd-server`, `tikv-server` and the Go load, for test_tikv.py.

Each records its arguments in a file of its own, in the directory STAND_INS. PD derives the cluster's state from those.
"""

import json
import os
import signal
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

RECORDS = Path(os.environ["STAND_INS"])
STORES = (1, 2, 3)
# The store that leads each range. The first store leads a range until an operator moves it.
LEADERS: dict[int, int] = {}


def recorded(program: str) -> list[list[str]]:
    return [json.loads(path.read_text()) for path in RECORDS.glob(f"{program}.*.json")]


def record(name: str, content: object) -> None:
    partial = RECORDS / f"{os.getpid()}.partial"
    partial.write_text(json.dumps(content))
    partial.rename(RECORDS / f"{name}.json")


def regions() -> list[Any]:
    peers = [{"store_id": store, "role_name": "Voter"} for store in STORES[: len(recorded("tikv-server"))]]
    bounds = sum(int(words[words.index("-keys") + 1]) for words in recorded("load") if words[0] == "split")
    ids = range(1, bounds + 2) if peers else ()
    return [{"id": it, "peers": peers, "leader": {"store_id": LEADERS.setdefault(it, STORES[0])}} for it in ids]


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        health = [{"health": True} for _ in recorded("pd-server")]
        self._answer({"/pd/api/v1/health": health, "/pd/api/v1/regions": {"regions": regions()}}[self.path])

    def do_POST(self) -> None:
        operator = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert (self.path, operator["name"]) == ("/pd/api/v1/operators", "transfer-leader")
        LEADERS[operator["region_id"]] = operator["to_store_id"]
        record("leaders", list(LEADERS.values()))
        self._answer("The operator is created.")

    def _answer(self, content: object) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(content).encode())


def main(program: str, *arguments: str) -> None:
    if "--version" in arguments:
        print(f"{program}\nRelease Version:   8.5.1\nEdition: Community")
        return
    record(f"{program}.{os.getpid()}", arguments)
    if program == os.environ.get("STAND_IN_FAILS"):
        sys.exit("the stand-in does not start")
    elif program == "load":
        print(json.dumps({"operations": 200, "per_s": 100, "conflicts": 50, "p50_ms": 1, "p99_ms": 2}))
    elif program == "pd-server":
        host, port = arguments[arguments.index("--client-urls") + 1].removeprefix("http://").split(":")
        HTTPServer((host, int(port)), Api).serve_forever()
    else:
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
