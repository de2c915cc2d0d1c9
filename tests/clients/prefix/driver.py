"""A driver: a process that makes the calls of one unmodified client.

It reads one call on each line, as words, and answers with `ok` and more words, or with `error` and a text. `-` stands
for an absent value. Rows are keys and values in turn.

    connect                                     replaces the client, and so its cache of regions
    get KEY, ttl KEY                            the value, or its seconds left
    put KEY VALUE, put_with_ttl KEY VALUE SECONDS, delete KEY
    swap KEY EXPECTED VALUE                     the previous value
    batch_get KEY..., txn_get KEY...            rows in any order
    batch_put ROW..., txn_put ROW..., batch_delete KEY..., delete_range START END
    scan, reverse_scan START END LIMIT          rows
    txn_scan, txn_reverse_scan START END        rows
    checksum START END                          the CRC, the keys and the bytes
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Self

from harness.cluster import Cluster
from harness.process import environment, installed, java, python_for, tail

ABSENT = "-"

_BASIC = frozenset({"get", "put", "delete", "batch_get", "batch_put", "batch_delete", "delete_range", "scan"})
_ATOMIC = frozenset({"swap", "put_with_ttl"})
_SPANS = frozenset({"reverse_scan", "checksum"})
_TXN = frozenset({"txn_put", "txn_get", "txn_scan"})


class Client(NamedTuple):
    name: str
    command: Sequence[str | Path]
    calls: frozenset[str]
    # Its raw scan never refreshes a route: it takes a region error for an empty region, and keeps calling a node that
    # is down. Its other calls keep a route if they cannot connect to its node (see docs/reference/tikv-clients.md).
    skips_stale_regions: bool = False


def clients(cluster: Cluster) -> list[Client]:
    at = cluster.endpoints

    def python(package: str) -> list[str | Path]:
        return [python_for(package), Path(__file__).with_name("python_driver.py"), package, at]

    everything = _BASIC | _ATOMIC | _SPANS | _TXN | {"txn_reverse_scan"}
    return [
        *(
            Client(name, [installed(f"bin/driver-{name}"), at, cluster.directory / f"{name}-client.log"], everything)
            for name in ("go-2026", "go-v207")
        ),
        Client("java", java("Driver", at), _BASIC | _ATOMIC | _TXN),
        Client("tikv_client", python("tikv_client"), _BASIC | _TXN, skips_stale_regions=True),
        Client("tikv_python", python("tikv_python"), _BASIC | _ATOMIC | _SPANS),
    ]


class CallFailed(RuntimeError):
    """The client has returned an error."""


class Driver:
    """A running driver. Leaving its `with` block kills it."""

    def __init__(self, client: Client, directory: Path) -> None:
        self.client, self._log = client, directory / f"{client.name}.log"
        with self._log.open("ab") as log:
            self._child = subprocess.Popen(
                client.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, env=environment()
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._child.kill()
        self._child.wait()

    def call(self, *words: str) -> list[str]:
        assert self._child.stdin
        assert self._child.stdout
        print(*words, file=self._child.stdin, flush=True)
        match self._child.stdout.readline().split():
            case ["ok", *results]:
                return results
            case ["error", *text]:
                raise CallFailed(f"{self.client.name}: {words[0]}: {' '.join(text)}")
            case other:
                raise RuntimeError(f"{self.client.name} answered {other}:\n{tail(self._log)}")
