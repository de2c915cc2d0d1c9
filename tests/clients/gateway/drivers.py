"""Runs a scenario with each client at the same time. A client is a process of driver.py or of go/driver."""

import json
import os
import random
import select
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from gateway.proxy import Proxy
from gateway.relay import Relay
from harness.cluster import Cluster
from harness.process import environment, installed
from harness.wait import PATIENCE

# The environment in which Python finds the oldest grpcio and protobuf that the package allows.
OLDEST = {"PYTHONPATH": f"{installed('oldest')}:{os.environ['PYTHONPATH']}"}
PYTHON = [sys.executable, str(Path(__file__).with_name("driver.py"))]
CLIENTS: dict[str, tuple[list[str], dict[str, str]]] = {
    "go": ([str(installed("bin/gateway-driver"))], {}),
    "blocking": ([*PYTHON, "blocking"], {}),
    "asyncio": ([*PYTHON, "asyncio"], {}),
    "oldest blocking": ([*PYTHON, "blocking"], OLDEST),
    "oldest asyncio": ([*PYTHON, "asyncio"], OLDEST),
}
# Runs a command with another file in the place of /etc/hosts.
WITH_HOSTS = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']


class Result(NamedTuple):
    kind: str
    message: str = ""
    value: int = 0


class Driven:
    """A client. Calling it makes one of the calls that driver.py lists."""

    def __init__(self, process: subprocess.Popen[str], key: str) -> None:
        self._process = process
        self._key = key

    def __call__(self, call: str, **options: object) -> Result:
        assert self._process.stdin
        assert self._process.stdout
        print(json.dumps({"call": call, "key": self._key, **options}), file=self._process.stdin, flush=True)
        assert select.select([self._process.stdout], [], [], 2 * PATIENCE)[0], f"{call} hangs"
        return Result(**json.loads(self._process.stdout.readline()))

    def succeeds(self, call: str, **options: object) -> int:
        result = self(call, **options)
        assert result.kind == "ok", result
        return result.value


class Stage:
    """What one client needs in a scenario. All of it ends with the scenario."""

    def __init__(self, client: str, cluster: Cluster, directory: Path, stack: ExitStack) -> None:
        self.key = f"test/{random.getrandbits(64):016x}"
        self.node = cluster.addresses[1]
        self.directory = directory
        self.stack = stack
        self._client = client

    def proxy(self) -> Proxy:
        return self.stack.enter_context(Proxy(self.node))

    def relay(self, target: str | None = None, address: str | None = None) -> Relay:
        return self.stack.enter_context(Relay(target or self.node, address))

    def client(
        self,
        *endpoints: str,
        timeout: float = PATIENCE,
        no_proxy: bool = False,
        certs: str = "",
        variables: Mapping[str, str] | None = None,
        addresses: Sequence[str] = (),
    ) -> Driven:
        """Start a client in the stage's directory. For it, the name nodes.test has `addresses`."""
        command, own_variables = CLIENTS[self._client]
        if addresses:
            assert os.environ.get("PRIVATE_NETWORK"), "names need a network that has only loopback"
            (hosts := self.directory / "hosts").write_text("".join(f"{it} nodes.test\n" for it in addresses))
            command = [*WITH_HOSTS, str(hosts), *command]
        settings = {"endpoints": ",".join(endpoints), "timeout": timeout, "no_proxy": no_proxy, "certs": certs}
        process = subprocess.Popen(
            [*command, json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=self.directory,
            env=environment() | own_variables | dict(variables or {}),
        )
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        client = Driven(process, self.key)
        # No deadline of the scenario includes the program's start.
        client.succeeds("chdir", key=".")
        return client


def with_each_client(scenario: Callable[[Stage], None], cluster: Cluster, directory: Path) -> None:
    def run(client: str) -> Exception | None:
        (own := directory / client.replace(" ", "-")).mkdir()
        try:
            with ExitStack() as stack:
                scenario(Stage(client, cluster, own, stack))
        except Exception as error:
            error.add_note(f"with the client: {client}")
            return error
        return None

    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        if errors := [error for error in pool.map(run, CLIENTS) if error]:
            raise ExceptionGroup(scenario.__name__, errors)
