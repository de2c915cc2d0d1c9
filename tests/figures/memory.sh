#!/usr/bin/env bash
# A node stays within `--memory` with ten times as much data: its peak RSS during writes, garbage collection, a backup and
# a snapshot, and that of the node which receives the snapshot. Half of the data is transactional, and half raw.
#
# Environment: MEMORY_MIB (256), MIB (ten times that), VALUE_KIB (4), LIMIT_SECONDS (1800: for each step), and that of
# lib.sh.
# shellcheck disable=SC2016,SC2329 # The condition at the end is a jq program, and `await` calls functions.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
MEMORY_MIB=${MEMORY_MIB:-256} VALUE_KIB=${VALUE_KIB:-4} LIMIT_SECONDS=${LIMIT_SECONDS:-1800}
MIB=${MIB:-$((10 * MEMORY_MIB))}
readonly keys=$((MIB * 512 / VALUE_KIB))
readonly rows=(-keys "$keys" -value $((VALUE_KIB * 1024)) -batch $((512 / VALUE_KIB)) -workers 4)
node_flags=(--memory "${MEMORY_MIB}MiB")
peaks='{}'

# status_kib NODE FIELD
status_kib() { sed -n "s/^$2:\s*\([0-9]*\) kB/\1/p" "/proc/${pids[$1]}/status"; }

# note_peak NAME NODE: records the node's peak RSS since the last call.
note_peak() {
  peaks=$(jq -c ". + {$1: ($(status_kib "$2" VmHWM) / 1024 | ceil)}" <<<"$peaks")
  # This makes the current RSS the peak.
  echo 5 >"/proc/${pids[$2]}/clear_refs"
  say "$peaks"
}

has_collected() { (($(metric cribwork_gc_versions_total) >= keys / 10)); }
has_moved() { sees ranges "any(.id == $largest and (.replicas | map(.store) == [2]))"; }

build_go_load
start_cluster 1 1
configure replication_factor 1 gc_life_time 0s
go_fill "$LIMIT_SECONDS" "${rows[@]}" -prefix orders/ -shape counter -txn
go_fill "$LIMIT_SECONDS" "${rows[@]}" -prefix session:
# Every tenth transactional key gets a second version.
go_fill "$LIMIT_SECONDS" "${rows[@]}" -prefix orders/ -shape counter -txn -step 10
note_peak writes 1

configure gc_life_time 1s
pause=1 await "garbage collection" "$LIMIT_SECONDS" has_collected
note_peak gc 1

ask backup create "$work/backup" --timeout "${LIMIT_SECONDS}s" >&2
note_peak backup 1
rm -r "$work/backup"

largest=$(ask ranges | jq 'max_by(.size_bytes).id')
start_node 2
wait_ready
# The balancer may be moving the range already, and then one of these requests is refused.
move() { has_moved || ask move-replica "$largest" 1 2 --timeout 120s >/dev/null 2>&1; }
pause=1 await "the largest range to move" "$LIMIT_SECONDS" move
note_peak snapshot 1
note_peak snapshot_receiver 2

conclude "peak RSS within --memory" '($peak_mib | map(.) | max) <= $memory_mib' \
  peak_mib="$peaks" memory_mib="$MEMORY_MIB" data_mib="$MIB" of_which_program_mib=$(($(status_kib 1 RssFile) / 1024)) \
  snapshot_mib=$(($(metric cribwork_raft_snapshot_bytes_received_total 2) / 1048576))
