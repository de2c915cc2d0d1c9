#!/usr/bin/env bash
# Sustained writes: client-go writes raw values of 1 KiB at random keys. With BASELINE, the binary of commit 140a897
# first takes the same load. A stall is the longest time in which no write succeeded.
#
# Environment: BASELINE, MIB (2048), NODES (3), WORKERS (64), BATCH (1 key a call), LIMIT_SECONDS (1800: a side that
# takes longer is judged by what it has written), and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-2048} NODES=${NODES:-3} WORKERS=${WORKERS:-64} BATCH=${BATCH:-1} LIMIT_SECONDS=${LIMIT_SECONDS:-1800}
[[ -z ${BASELINE:-} || -x $BASELINE ]] || fail "BASELINE is no executable file: $BASELINE"

# measure BINARY: leaves the figures in `measured`.
measure() {
  local CRIBWORK=$1 node written=0
  start_cluster "$NODES" 1
  go_load "$LIMIT_SECONDS" fill -keys $((MIB * 1024)) -value 1024 -workers "$WORKERS" -batch "$BATCH"
  for node in "${!pids[@]}"; do written=$((written + $(io_bytes "$node" wchar))); done
  measured=$(jq -c "{mib, puts_per_s: .per_s | round, stall_ms: .gap_ms | round,
    cpu_us_per_put: ($(cpu_ms) * 1000 / .operations | round), written_mib_per_node: $((written / NODES / 1048576))}" <<<"$report")
}

build_go_load
if [[ -z ${BASELINE:-} ]]; then
  measure "$CRIBWORK"
  conclude "no stall over 150 ms" '$this.stall_ms <= 150' this="$measured"
fi
measure "$BASELINE"
baseline=$measured
measure "$CRIBWORK"
conclude "1.5 times the rate of the baseline, and no stall over 150 ms" '$ratio >= 1.5 and $this.stall_ms <= 150' \
  ratio="$(quotient "$(jq .puts_per_s <<<"$measured")" "$(jq .puts_per_s <<<"$baseline")")" \
  this="$measured" baseline="$baseline"
