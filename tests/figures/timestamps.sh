#!/usr/bin/env bash
# Timestamps do not wait for the scheduler: one idle node with four workers serves one request after the other, with few
# ranges and with many. A request has waited for as much CPU time as the node's busiest thread used meanwhile; unlike
# latency, that leaves out the machine's other work. The figure is the median of the worst request of each run.
#
# Environment: FEW (16), MANY (65536), RUNS (5), LOAD_SECONDS (5), SETTLE_SECONDS (40), LIMIT_SECONDS (900: for `init`),
# and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
FEW=${FEW:-16} MANY=${MANY:-65536} RUNS=${RUNS:-5} LOAD_SECONDS=${LOAD_SECONDS:-5} SETTLE_SECONDS=${SETTLE_SECONDS:-40}
start_seconds=${LIMIT_SECONDS:-900}
node_flags=(--workers 4)

# measure RANGES: leaves the figures in `measured`.
measure() {
  local run waits="" latencies=""
  start_cluster 1 "$1"
  configure cold_after 30s
  wait_calm "$start_seconds"
  say "$1 ranges: $SETTLE_SECONDS s for their replicas to quiesce"
  sleep "$SETTLE_SECONDS"
  for ((run = 1; run <= RUNS; run++)); do
    go_load "$LOAD_SECONDS" timestamps -pid "${pids[1]}"
    waits+=" $(said cpu_wait_ms)" latencies+=" $(said gap_ms)"
  done
  measured=$(jq -cn "{ranges: $1, cpu_wait_ms: $(median "$waits"), worst_cpu_wait_ms: $(jq -s max <<<"$waits"),
    latency_ms: $(median "$latencies")}")
}

build_go_load
measure "$FEW"
few=$measured
measure "$MANY"
conclude "the slowest request waits for at most 3 times the CPU time with many ranges" '$ratio <= 3' \
  ratio="$(quotient "$(jq .cpu_wait_ms <<<"$measured")" "$(jq .cpu_wait_ms <<<"$few")")" few="$few" many="$measured"
