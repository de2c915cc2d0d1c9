"""One long run with all loads and faults at once. Each test judges one aspect of that run."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import pytest

from backup.site import SecureSite, objects
from gateway.loads import PROGRAMS
from harness.cluster import CommandFailed, started
from network.links import can_cut
from soak.activity import Activity, say
from soak.bulk import NODE_MIB
from soak.cluster import MEMORY_MIB, STEADY, STORES, SoakCluster
from soak.faults import FULL_SCALE_SECONDS, KINDS
from soak.levelling import SECONDS_MIN, series, trend
from soak.run import Soak
from soak.workloads import MODES, check_equal
from tls.secure import DENIED

SECONDS = int(os.environ.get("SOAK_SECONDS", "3600"))
SEED = int(os.environ.get("SOAK_SEED", "1"))
LOADS = [*MODES, "raw", *PROGRAMS, "bulk", "jobs", "kubernetes", "watch", "feed", "backup"]
PAUSE_MAX = 10
# The nodes, two full backups, the restored cluster and `disk_reserve` take this many times the data of one node.
DISK_FACTOR = 13
# The series that must level off, each with the growth in MiB or in files that counts as noise.
NOISE = {
    f"{name}.{kind}": noise
    for name in (f"node{STEADY}", "feed", "backup")
    for kind, noise in (("memory", 4), ("files", 8))
}
NOISE |= {f"node{STEADY}.disk": 8, "cluster.disk": 20}

pytestmark = pytest.mark.skipif(not can_cut(), reason="needs root, to give each node its own group")


@pytest.fixture(scope="module")
def soak(request: pytest.FixtureRequest) -> Iterator[Soak]:
    """The finished run, whose nodes still serve. The logs and samples are kept, and after a failure the data too."""
    # The next run of pytest would delete one of its own directories.
    directory = Path(tempfile.mkdtemp(prefix="cribwork-soak-"))
    say(f"{SECONDS} s with seed {SEED}; the logs and samples.jsonl are in {directory}")
    assert shutil.disk_usage(directory).free >> 20 >= DISK_FACTOR * NODE_MIB, "free disk space, or lower SOAK_MIB"
    cluster = SoakCluster(directory)
    with started(cluster), ExitStack() as stack:
        run = Soak(cluster, stack, SECONDS, SEED)
        run.run()
        yield run
    if not request.session.testsfailed:
        for data in filter(Path.is_dir, list(directory.iterdir())):
            shutil.rmtree(data)


@pytest.fixture(scope="module")
def restored(soak: Soak) -> Iterator[SecureSite]:
    """A new cluster of one node, restored from the chain."""
    # The increments of `backup follow` have no raw keys. This one adds them.
    last = soak.cluster.ask("--user=backup", "backup", "create", soak.backup.url)
    assert last["kind"] != "full"
    directory = soak.cluster.directory / "restored"
    directory.mkdir()
    site = SecureSite(directory, soak.cluster.files, stores=[1])
    with started(site):
        result = site.ask("restore", soak.backup.url)
        say(
            "restored backups {full_backup} to {backup}: {txn_rows} transactional and {raw_rows} raw keys".format(
                **result
            )
        )
        assert result["omitted"] == []
        yield site


def check_no_failure(activity: Activity) -> None:
    if activity.failures:
        pytest.fail(f"the first of {len(activity.failures)} failures:\n{activity.failures[0]}", pytrace=False)


@pytest.mark.parametrize("name", LOADS)
def test_nothing_acknowledged_is_lost(soak: Soak, name: str) -> None:
    soak.loads[name].check()
    check_no_failure(soak.loads[name])


@pytest.mark.parametrize("name", LOADS)
def test_the_load_keeps_making_progress(soak: Soak, name: str) -> None:
    say(f"{soak.loads[name].operations} operations, longest pause {soak.pauses[name]:.1f} s")
    assert soak.loads[name].operations > 0
    assert soak.pauses[name] <= PAUSE_MAX


def test_the_nodes_recover_from_each_fault_and_never_exit_by_themselves(soak: Soak) -> None:
    check_no_failure(soak.faults)
    for store in STORES:
        soak.cluster.nodes[store].check_running()
    assert len(soak.faults.done) >= (len(KINDS) if SECONDS >= FULL_SCALE_SECONDS else 1)


@pytest.mark.parametrize("store", STORES)
def test_a_node_holds_its_data_within_its_memory(soak: Soak, store: int) -> None:
    disk, peaks = (series(soak.samples.rows, f"node{store}.{kind}") for kind in ("disk", "peak"))
    say(f"{median(disk):.0f} MiB on disk, peak RSS {max(peaks):.0f} of {MEMORY_MIB} MiB")
    assert median(disk) >= NODE_MIB
    assert max(peaks) <= MEMORY_MIB


def test_the_stores_are_encrypted(soak: Soak) -> None:
    assert [node["encrypted"] for node in soak.cluster.ask("nodes")] == [True] * len(STORES)


def test_nothing_panics(soak: Soak) -> None:
    logs = [log for log in soak.cluster.directory.glob("*.log") if log.stem != "kube-apiserver"]
    assert [log for log in logs if b"panicked" in log.read_bytes()] == []


def test_rights_are_still_enforced(soak: Soak) -> None:
    with pytest.raises(CommandFailed, match=DENIED):
        soak.cluster.ask("--user=optimistic", "txn", "get", "banks/pessimistic/")


def test_the_replicas_are_equal(soak: Soak) -> None:
    soak.cluster.verify_replicas()


def test_the_backup_equals_the_cluster_during_the_run(soak: Soak) -> None:
    check_no_failure(soak.comparisons)
    assert soak.comparisons.operations > 0


@pytest.mark.parametrize("space", ["txn", "kv"])
def test_the_keys_are_restored(soak: Soak, restored: SecureSite, space: str) -> None:
    rows = soak.cluster.rows(space)
    assert rows
    check_equal("the source and the restored cluster", rows, restored.rows(space))


def test_the_bulk_data_is_restored(soak: Soak, restored: SecureSite) -> None:
    soak.bulk.check_rows(restored)


def test_a_deadline_is_restored(soak: Soak, restored: SecureSite) -> None:
    assert soak.jobs.deadline_in(restored) == soak.jobs.deadline_in(soak.cluster) > 0


def test_users_and_settings_are_restored(soak: Soak, restored: SecureSite) -> None:
    assert restored.policy() == soak.cluster.policy()


def test_kubernetes_is_restored(soak: Soak, restored: SecureSite) -> None:
    # A key with a lease, such as an event, expires in each cluster at its own time.
    source, copy = ({it["key"]: it for it in site.pairs() if "lease" not in it} for site in (soak.cluster, restored))
    check_equal("the source and the restored namespace", source, copy)
    with restored.kubernetes() as server:
        assert objects(server) == soak.objects
        soak.writer.check_objects(server)


@pytest.mark.parametrize("name", NOISE)
def test_use_levels_off(soak: Soak, name: str) -> None:
    assert name in soak.samples.rows[-1], "the series ends before the run"
    found = trend(series(soak.samples.rows, name), NOISE[name])
    levels = " ".join(f"{level:.1f}" for level in found.levels)
    say(f"medians {levels}, growth {found.growth:.1f}, allowed {found.allowed:.1f}")
    if SECONDS < SECONDS_MIN:
        pytest.skip(f"needs a run of {SECONDS_MIN} s")
    assert found.is_level
