#!/usr/bin/env bash
# A received snapshot is written once: the bytes that a new node writes for each byte of a replica that moves to it.
#
# Environment: MIB (200, in one range), VALUE_KIB (1), and that of lib.sh.
# shellcheck disable=SC2016,SC2329 # The condition at the end is a jq program, and `await` calls functions.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-200} VALUE_KIB=${VALUE_KIB:-1}

received() { metric cribwork_raft_snapshot_bytes_received_total 2; }
has_moved() { sees ranges '.[0].replicas | map(.store) == [2]'; }

start_cluster 1 1
configure replication_factor 1 split_load 0
# A mix with reads writes all keys first, in large batches.
run_load 1 kv --ranges 1 --workers 1 --read-percent 100 --keys $((MIB * 1024 / VALUE_KIB)) --value-size "${VALUE_KIB}KiB"
start_node 2
wait_ready
# The balancer may have moved the range already.
ask move-replica "$(ask ranges | jq '.[0].id')" 1 2 --timeout 300s >&2 || true
pause=0.5 await "the replica to move" 300 has_moved
wait_still 2 300

written=$(io_bytes 2 wchar) received=$(received)
conclude "at most 1.5 bytes written for each byte received" '$ratio <= 1.5 and $received_mib >= $mib' \
  ratio="$(quotient "$written" "$received")" mib="$MIB" received_mib=$((received / 1048576)) \
  written_mib=$((written / 1048576))
