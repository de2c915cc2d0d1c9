"""The gRPC call of docs/reference/feed.md."""

import sys

from harness.cluster import Cluster
from harness.markdown import REPOSITORY, example
from harness.process import Process
from harness.wait import wait_for


def test_follow_prints_the_changes_of_its_span(cluster: Cluster) -> None:
    program = example("docs/reference/feed.md", "protos_and_services", cluster)
    settings = {"PYTHONPATH": str(REPOSITORY / "proto")}
    with Process([sys.executable, "-u", "-c", program], cluster.directory / "follow.log", settings) as follower:

        def printed(text: str) -> bool:
            follower.check_running()
            return text in follower.output()

        wait_for("the first checkpoint", lambda: printed("position"))
        cluster.ask("txn", "apply", "put", "user/1", "Ada", "put", "other", "Bob")
        cluster.ask("txn", "delete", "user/1")
        wait_for("the deletion", lambda: printed("None"))
        changes = [line for line in follower.output().splitlines() if line.startswith("b'")]
        assert changes == ["b'user/1' b'Ada'", "b'user/1' None"]
