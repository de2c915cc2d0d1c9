"""Counters in Kubernetes objects. They are secrets, which the API server reads and watches without its cache."""

import json
import random
import time
from http.client import HTTPException
from typing import Any

from etcd.apiserver import ApiServer, KeepsEnding
from harness.wait import wait_for
from soak.activity import Activity, say

SECRETS = "/api/v1/namespaces/default/secrets"
NAMES = [f"counter-{number}" for number in range(40)]
WRITE_INTERVAL = 0.1
REQUEST_SECONDS = 5
# The API server's answers to a conflict, and while its store is unavailable.
TRANSIENT = (409, 429, 500, 503, 504)


def count(secret: Any) -> int:
    return int(secret["metadata"]["labels"]["count"])


class Writer(Activity):
    """Increments the counters in turn. Each read must show the last acknowledged write, or a later attempt."""

    def __init__(self, server: ApiServer) -> None:
        super().__init__("kubernetes")
        self.acknowledged = dict.fromkeys(NAMES, 0)
        self._attempted = dict.fromkeys(NAMES, 0)
        self._server = server
        secrets = [
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "labels": {"count": "0"}}}
            for name in NAMES
        ]
        server.kubectl(
            "create", "--validate=false", "--filename=-", stdin={"apiVersion": "v1", "kind": "List", "items": secrets}
        )

    def run(self) -> None:
        while not self.stopping.wait(WRITE_INTERVAL):
            with self.recording():
                status = self._attempt(NAMES[self.operations % len(NAMES)])
                assert status in (200, *TRANSIENT), f"HTTP status {status}"
                self.advance(status == 200)

    def check_objects(self, server: ApiServer) -> None:
        secrets = server.get(SECRETS)["items"]
        assert len(secrets) == len(NAMES), f"{len(secrets)} secrets are left"
        for secret in secrets:
            self._observe(secret)

    def _observe(self, secret: Any) -> None:
        name = secret["metadata"]["name"]
        low, high = self.acknowledged[name], self._attempted[name]
        self.acknowledged[name] = count(secret)
        assert low <= count(secret) <= high, f"{name} is {count(secret)}: {low} was acknowledged, and {high} attempted"

    def _attempt(self, name: str) -> int:
        begun = time.monotonic()
        try:
            return self._increment(name)
        except ConnectionError, HTTPException:
            # If a request times out while its handler writes the answer, the API server closes the connection.
            if time.monotonic() - begun < REQUEST_SECONDS:
                raise
            return 504

    def _increment(self, name: str) -> int:
        path = f"{SECRETS}/{name}?timeout={REQUEST_SECONDS}s"
        with self._server.open(path) as response:
            if response.status != 200:
                return response.status
            secret = json.load(response)
        self._observe(secret)
        self._attempted[name] = new = count(secret) + 1
        # The version keeps a delayed attempt from overwriting a later one.
        metadata = {"resourceVersion": secret["metadata"]["resourceVersion"], "labels": {"count": str(new)}}
        status = self._server.patch(path, {"metadata": metadata, "stringData": {"data": random.randbytes(1024).hex()}})
        if status == 200:
            self.acknowledged[name] = new
        return status


class Watcher(Activity):
    """Must see each increment once, and in order."""

    def __init__(self, server: ApiServer, writer: Writer) -> None:
        super().__init__("watch")
        self._server = server
        self._writer = writer
        self._seen = dict.fromkeys(NAMES, 0)
        self._version = server.get(SECRETS)["metadata"]["resourceVersion"]

    def run(self) -> None:
        while True:
            try:
                return self._watch()
            except KeepsEnding:
                say("the watch has been resumed ten times")
                self.stopping.wait(1)

    def finish(self) -> None:
        """Write the event at which the watch ends. The writer must have finished."""
        with self.recording():
            last = {"metadata": {"labels": {"last": "true"}}}
            wait_for("the last event", lambda: self._server.patch(f"{SECRETS}/{NAMES[0]}", last) == 200, interval=1)
        super().finish()

    def check(self) -> None:
        assert self._seen == self._writer.acknowledged, f"saw {self._seen} of {self._writer.acknowledged}"

    def _watch(self) -> None:
        for kind, secret in self._server.watch(SECRETS, self._version):
            name, self._version = secret["metadata"]["name"], secret["metadata"]["resourceVersion"]
            if "last" in secret["metadata"]["labels"]:
                return
            previous, self._seen[name] = self._seen[name], count(secret)
            assert (kind, count(secret)) == ("MODIFIED", previous + 1), f"{kind} {secret['metadata']} after {previous}"
            self.advance(1)
