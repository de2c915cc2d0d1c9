"""`cribwork can-stop`, on which the chart's hook relies."""

from pathlib import Path

from harness.cluster import Cluster, started
from harness.wait import PATIENCE
from packages.commands import binary, output


def refusal(cluster: Cluster, status: int, *arguments: str) -> str:
    return output(binary(), f"--endpoints={cluster.endpoints}", "can-stop", *arguments, status=status)


def test_a_node_cannot_stop_while_another_is_down(cluster: Cluster) -> None:
    assert "several endpoints" in refusal(cluster, 64)
    assert "does not exist" in refusal(cluster, 1, "9", "--wait")
    cluster.stop(1)
    assert "store 1 does not answer" in refusal(cluster, 3, "3")
    cluster.start(1)
    assert cluster.ask("can-stop", 3, "--wait") == {"store": 3, "safe": True, "reason": None}


def test_the_only_node_is_not_waited_for(tmp_path: Path) -> None:
    with started(Cluster(tmp_path, stores=[1])) as cluster:
        assert "no redundancy" in refusal(cluster, 3, "--wait", f"--timeout={2 * PATIENCE:.0f}s")
