#!/usr/bin/env python3
"""Keeps a copy of transactional keys in SQLite, with an index by value. Applies every change exactly once.

The changes up to a checkpoint and that checkpoint are stored in one SQLite transaction. After a crash, the feed resumes
at its position. Readers of the database always see a snapshot of the cluster. After a restore, the copy starts over.
"""

import argparse
import json
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from typing import Any

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS pairs (key BLOB PRIMARY KEY, value BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS pairs_by_value ON pairs (value);
-- One row. `changes` counts the changes that were applied since the snapshot.
CREATE TABLE IF NOT EXISTS progress (prefix TEXT NOT NULL, checkpoint INTEGER NOT NULL, changes INTEGER NOT NULL);
-- One row: the checkpoint with its cluster, as the feed prints it.
CREATE TABLE IF NOT EXISTS resume (position TEXT NOT NULL);
"""
UPSERT = "INSERT OR REPLACE INTO pairs VALUES (?, ?)"

# After these errors the changes since the checkpoint no longer exist, or the cluster is another one.
HISTORY_LOST = ("CW-FEED-TOO-OLD", "CW-FEED-HISTORY-DESTROYED")

Line = dict[str, Any]


class HistoryLost(Exception):
    """The copy must start over from a snapshot."""


def lines(command: Sequence[str]) -> Generator[Line]:
    """Run a `cribwork` command and yield its JSON lines. Exit with its error, unless that is lost history."""
    with (
        tempfile.TemporaryFile("w+") as stderr,
        subprocess.Popen([*command, "--output", "json"], stdout=subprocess.PIPE, stderr=stderr) as process,
    ):
        assert process.stdout
        try:
            # A command that is killed can leave an incomplete last line.
            yield from (json.loads(line) for line in process.stdout if line.endswith(b"\n"))
            status = process.wait()
        finally:
            process.kill()
        if status != 0:
            stderr.seek(0)
            messages = stderr.read().splitlines()
            if messages and messages[-1].startswith("{") and json.loads(messages[-1]).get("code") in HISTORY_LOST:
                raise HistoryLost(json.loads(messages[-1])["message"])
            sys.exit("\n".join([*messages, f"cribwork exited with status {status}"]))


def field(line: Line, name: str) -> bytes:
    """Return the key or the value. `export` prints either text or hexadecimal; the feed prints both."""
    return bytes.fromhex(line[f"{name}_hex"]) if f"{name}_hex" in line else str(line[name]).encode()


def load_snapshot(database: sqlite3.Connection, cribwork: Sequence[str], prefix: str) -> int:
    """Replace the copy with a new snapshot, and return its checkpoint."""
    # The first line of a new feed is a checkpoint at the present time.
    with closing(lines([*cribwork, "feed", "follow", "--prefix", prefix])) as feed:
        first = next(feed)
    checkpoint = int(first["checkpoint_str"])
    rows = lines([*cribwork, "txn", "export", "--prefix", prefix, "--at", str(checkpoint)])
    with database, closing(rows):
        database.execute("DELETE FROM pairs")
        database.execute("DELETE FROM progress")
        database.executemany(UPSERT, ((field(row, "key"), field(row, "value")) for row in rows))
        database.execute("INSERT INTO progress VALUES (?, ?, 0)", (prefix, checkpoint))
        store_position(database, first["history_position"])
    print(f"loaded the snapshot at {checkpoint}", file=sys.stderr)
    return checkpoint


def follow(database: sqlite3.Connection, cribwork: Sequence[str], prefix: str, checkpoint: int) -> None:
    """Apply the changes after `checkpoint`, until the feed ends."""
    changes = 0
    (position,) = database.execute("SELECT position FROM resume").fetchone() or (str(checkpoint),)
    try:
        with closing(lines([*cribwork, "feed", "follow", "--prefix", prefix, "--after", position])) as feed:
            for line in feed:
                if "position" in line:
                    reached = int(line["checkpoint_str"])
                    store_position(database, line["history_position"])
                    advance(database, checkpoint, reached, changes)
                    checkpoint, changes = reached, 0
                    continue
                if line["deleted"]:
                    database.execute("DELETE FROM pairs WHERE key = ?", (field(line, "key"),))
                else:
                    database.execute(UPSERT, (field(line, "key"), field(line, "value")))
                changes += 1
    finally:
        # The next feed repeats the changes after the last checkpoint.
        database.rollback()


def store_position(database: sqlite3.Connection, position: str) -> None:
    database.execute("INSERT OR REPLACE INTO resume (rowid, position) VALUES (1, ?)", (position,))


def advance(database: sqlite3.Connection, old: int, new: int, changes: int) -> None:
    """Commit the applied changes together with their checkpoint."""
    update = "UPDATE progress SET checkpoint = ?, changes = changes + ? WHERE checkpoint = ?"
    if database.execute(update, (new, changes, old)).rowcount != 1:
        sys.exit("another process is updating this database; run only one")
    database.commit()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("database", help="the SQLite file; created if it does not exist")
    parser.add_argument("prefix", help="copy the keys that start with this text, or with 0x and hexadecimal digits")
    parser.add_argument("--endpoints", default="127.0.0.1:20160", help="gRPC addresses of the cluster")
    parser.add_argument("--cribwork", default="cribwork", help="the cribwork binary")
    arguments = parser.parse_args()
    cribwork = [arguments.cribwork, "--endpoints", arguments.endpoints]

    with closing(sqlite3.connect(arguments.database)) as database:
        database.executescript(SCHEMA)
        stored = database.execute("SELECT prefix, checkpoint FROM progress").fetchone()
        prefix, checkpoint = stored or (arguments.prefix, None)
        if prefix != arguments.prefix:
            sys.exit(f"{arguments.database} is a copy of the prefix {prefix}; use another file")
        while True:
            try:
                follow(database, cribwork, prefix, checkpoint or load_snapshot(database, cribwork, prefix))
                return
            except HistoryLost as error:
                print(f"starting over: {error}", file=sys.stderr)
                checkpoint = None


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()
