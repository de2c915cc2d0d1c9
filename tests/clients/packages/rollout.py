"""Installs the chart's pods as processes, restarts each at a new address as a rollout does, and uninstalls them.

test_chart.py runs this in private namespaces, where the only network is the loopback and ./hosts is /etc/hosts.
"""

import http.client
import json
import shutil
import signal
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

from harness.process import Process
from harness.wait import wait_for
from packages.chart import DOMAIN, Pod, Release, create_secrets
from packages.commands import binary, output

NAMES = [f"db-cribwork-{index}" for index in range(3)]


class StatefulSet:
    def __init__(self, release: Release) -> None:
        self._release = release
        self.pods: dict[str, Pod] = {}
        self.processes: dict[str, Process] = {}

    def start(self, name: str, ip: str) -> None:
        pod = self.pods[name] = Pod(self._release, "StatefulSet", name, Path.cwd(), ip)
        Path("hosts").write_text("".join(f"{it.env['POD_IP']} {host}.{DOMAIN}\n" for host, it in self.pods.items()))
        self.processes[name] = Process(pod.command, Path(f"{name}.log"), pod.env)
        wait_for(f"{name} to start", lambda: self.passes(name, "startupProbe"))

    def run_hook(self, name: str) -> Process:
        return Process(self.pods[name].stop_hook(), Path(f"{name}-hook.log"), self.pods[name].env)

    def stop(self, name: str) -> None:
        self.processes[name].send(signal.SIGINT)
        self.processes[name].finish()

    def passes(self, name: str, probe: str) -> bool:
        self.processes[name].check_running()
        pod = self.pods[name]
        request = pod.container[probe]["httpGet"]
        (port,) = (it["containerPort"] for it in pod.container["ports"] if it["name"] == request["port"])
        timeout = pod.container[probe]["timeoutSeconds"]
        with closing(http.client.HTTPConnection(pod.env["POD_IP"], port, timeout=timeout)) as connection:
            try:
                connection.request("GET", request["path"])
                return connection.getresponse().status == 200
            except OSError:
                return False

    def wait_until_ready(self) -> None:
        wait_for("the pods to be ready", lambda: all(self.passes(name, "readinessProbe") for name in NAMES))

    def ask(self, name: str, *arguments: str) -> Any:
        """Run a command as `kubectl exec` would."""
        answer = output(binary(), "--output=json", "--timeout=2m", *arguments, env=self.pods[name].env)
        return json.loads(answer or "null")


def check_hooks(nodes: StatefulSet) -> None:
    first, second, last = NAMES
    # An upgrade begins while pod 0 is down, and that pod returns on an empty volume.
    nodes.processes[first].stop(signal.SIGKILL)
    shutil.rmtree(first)
    hook = nodes.run_hook(last)
    wait_for("the hook to wait", lambda: "store 1 does not answer" in hook.output())
    nodes.ask(last, "kv", "put", "key", "while the hook waits")
    hook.check_running()
    nodes.start(first, "127.0.3.1")
    hook.finish()
    nodes.stop(last)
    nodes.ask(first, "kv", "put", "key", "after the stop")

    # An uninstall deletes the other two, which can never stop safely.
    hook = nodes.run_hook(first)
    wait_for("the hook to wait", lambda: "store 3 does not answer" in hook.output())
    for name, ending in (second, nodes.run_hook(second)), (first, hook):
        assert "all running nodes are about to stop" in ending.finish(status=3)
        nodes.stop(name)


def main(secret: str) -> None:
    assert Path("hosts").samefile("/etc/hosts"), "this must run in the namespaces of test_chart.py"
    create_secrets(Path.cwd(), f"*.{DOMAIN}")
    # The pods share one network here, so each listens only on its own address.
    own_ip = {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
    values = {"listenHost": "$(POD_IP)", "extraEnv": [own_ip], "tls": {"secretName": secret}, "minReadySeconds": 2}
    release = Release(values)
    nodes, job = StatefulSet(release), Pod(release, "Job", "init", Path.cwd())
    for number, name in enumerate(NAMES, 1):
        nodes.start(name, f"127.0.1.{number}")
        assert nodes.passes(name, "livenessProbe")
        assert not nodes.passes(name, "readinessProbe")
        nodes.run_hook(name).finish()
    output(*job.command, env=job.env)
    nodes.wait_until_ready()

    # This client outlives every address that it has connected to.
    with Process(
        [binary(), "feed", "follow", "--prefix=moved/", "--output=json"], Path("feed.log"), nodes.pods[NAMES[0]].env
    ) as feed:

        def check_feed(name: str, key: str) -> None:
            def arrived() -> bool:
                feed.check_running()
                nodes.ask(name, "txn", "apply", "put", key, "yes")
                return key in feed.output()

            wait_for(f"the feed to deliver {key}", arrived, interval=0.5)

        check_feed(NAMES[0], "moved/none")
        for number, name in enumerate(reversed(NAMES), 1):
            nodes.run_hook(name).finish()
            nodes.stop(name)
            # From the second round on, this write needs a node that has moved for its quorum.
            nodes.ask(next(other for other in NAMES if other != name), "kv", "put", name, "missed")
            nodes.start(name, f"127.0.2.{number}")
            nodes.wait_until_ready()
            assert nodes.ask(name, "kv", "get", name)["value"] == "missed"
            check_feed(name, f"moved/{name}")

    output(*job.command, env=job.env)
    nodes.ask(NAMES[0], "health", "--wait")
    stores = {node["store"]: node["address"] for node in nodes.ask(NAMES[0], "nodes")}
    assert stores == {store: f"{name}.{DOMAIN}:20160" for store, name in enumerate(NAMES, 1)}, stores
    check_hooks(nodes)


if __name__ == "__main__":
    main(sys.argv[1])
