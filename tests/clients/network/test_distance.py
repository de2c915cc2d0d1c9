"""Nodes and clients that are all far from each other, with TLS and default settings."""

import json
import time
from pathlib import Path

from harness.wait import wait_for
from network.links import distant_cluster
from network.loads import command, report, wait_for_second, workload
from packages.commands import output


def test_the_bank_survives_the_kill_of_a_node(tmp_path: Path) -> None:
    with distant_cluster(tmp_path, 300) as cluster:
        with workload(cluster, "bank", 25, "--workers=16", "--ranges=3", *cluster.certs_flags()) as bank:
            wait_for_second(bank, 5)
            killed = cluster.placement_leader()
            cluster.stop(killed)
            wait_for_second(bank, 20)
            cluster.start(killed)
            result = report(bank)
        print(
            "bank at 300 ms: {committed} transfers, median {p50_ms:.0f} ms, {acknowledged_lost} lost, {errors} errors, "
            "{unknown} unknown; longest gap {max_gap_ms:.0f} ms, in a range {max_range_gap_ms:.0f} ms".format(**result)
        )
        assert result["ok"], result
        wait_for("the killed node to catch up", lambda: cluster.has_caught_up(killed))
        assert result["max_gap_ms"] <= 5000


def test_health_and_can_stop_pass_with_their_default_timeouts(tmp_path: Path) -> None:
    with distant_cluster(tmp_path, 300) as cluster:
        cluster.ask("health", "--wait")
        wait_for("the warnings to end", lambda: not cluster.ask("health")["warnings"])
        begun = time.monotonic()
        output(*command(cluster, "health", *cluster.certs_flags()))
        print(f"health at 300 ms: {time.monotonic() - begun:.1f} s")
        assert json.loads(output(*command(cluster, "can-stop", "1", *cluster.certs_flags())))["safe"]


def test_health_warns_of_a_longer_round_trip(tmp_path: Path) -> None:
    with distant_cluster(tmp_path, 400) as cluster:
        wait_for(
            "the warning",
            lambda: [it["kind"] for it in cluster.ask("health", "--wait")["warnings"]] == ["long_round_trip"],
        )
