#!/usr/bin/env bash
# Background work costs what changed: the bytes that one node reads for an incremental backup of 100 scattered keys, and
# while it idles after a restart, at two sizes. Half of the data is transactional and backed up; the other half is raw.
# The node restarts before the increment, so that it remembers no change.
#
# Environment: SMALL_MIB (200), LARGE_MIB (2048), VALUE_KIB (1), IDLE_SECONDS (70), LIMIT_SECONDS (1800: for each load
# and backup), and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
SMALL_MIB=${SMALL_MIB:-200} LARGE_MIB=${LARGE_MIB:-2048} VALUE_KIB=${VALUE_KIB:-1}
IDLE_SECONDS=${IDLE_SECONDS:-70} LIMIT_SECONDS=${LIMIT_SECONDS:-1800}
readonly rows=(-shape counter -value $((VALUE_KIB * 1024)) -batch $((1024 / VALUE_KIB)) -workers 4)
written=0

restart() {
  stop_node 1
  start_node 1
  wait_ready
}

back_up() { ask backup create "$work/backup" --prefix orders/ --timeout "${LIMIT_SECONDS}s"; }

# measure MIB: grows the data to that size, and leaves the KiB that the node reads in `measured`.
measure() {
  local keys=$(($1 * 512 / VALUE_KIB)) before increment changes
  go_fill "$LIMIT_SECONDS" "${rows[@]}" -first "$written" -keys "$keys" -prefix orders/ -txn
  go_fill "$LIMIT_SECONDS" "${rows[@]}" -first "$written" -keys "$keys" -prefix session:
  written=$keys
  back_up >/dev/null
  # A start flushes the write-ahead log, so the next one does not replay the load.
  restart
  wait_still 1 "$LIMIT_SECONDS"

  go_fill 60 "${rows[@]}" -keys $((keys / 100 * 100)) -step $((keys / 100)) -prefix orders/ -txn
  restart
  wait_still 1 "$LIMIT_SECONDS"
  before=$(io_bytes 1 rchar)
  report=$(back_up)
  increment=$(($(io_bytes 1 rchar) - before)) changes=$(said txn_rows)
  say "$1 MiB: the increment read $((increment / 1024)) KiB"

  wait_still 1 "$LIMIT_SECONDS"
  restart
  say "$IDLE_SECONDS s of idleness"
  sleep "$IDLE_SECONDS"
  measured=$(jq -cn "{mib: $1, changes: $changes, increment_kib: $((increment / 1024)),
    restart_kib: $(($(io_bytes 1 rchar) / 1024))}")
}

build_go_load
start_cluster 1 1
# The safe point must pass the data, or garbage collection would have no reason to look at it.
configure gc_life_time 5s
measure "$SMALL_MIB"
small=$measured
measure "$LARGE_MIB"
growth() { quotient "$(jq ".$1" <<<"$measured")" "$(jq "[.$1, 1] | max" <<<"$small")"; }
conclude "an increment of 100 keys and an idle restarted node read at most twice as much at the larger size" \
  '$increment_ratio <= 2 and $restart_ratio <= 2 and $small.changes == 100 and $large.changes == 100' \
  increment_ratio="$(growth increment_kib)" restart_ratio="$(growth restart_kib)" small="$small" large="$measured"
