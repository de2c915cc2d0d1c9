"""The training of a profile-guided build. Otherwise it runs only after a long build."""

from pathlib import Path

from packages.commands import binary
from packages.training import train


def test_every_step_of_the_training_succeeds_and_a_new_node_gets_snapshots(tmp_path: Path) -> None:
    train(str(binary()), tmp_path, seconds=0.2)
    assert "snapshot" in (tmp_path / "train_plain/node4.log").read_text()
