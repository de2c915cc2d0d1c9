#!/usr/bin/env bash
# Nodes add capacity: the CPU time of a put on one cluster of nine nodes, against three clusters of three that run
# together. Both sides have as many processes, ranges and workers, and take turns.
#
# Environment: RUNS (5), LOAD_SECONDS (6), RANGES (16 a node), WORKERS (24 a node), and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
RUNS=${RUNS:-5} LOAD_SECONDS=${LOAD_SECONDS:-6} RANGES=${RANGES:-16} WORKERS=${WORKERS:-24}

# prepare NODES: adds a cluster, splits the load's keys, and waits until placement has spread them.
prepare() {
  add_cluster "$1" 1
  # The side that waits for its turn must not pay for waking its ranges.
  configure cold_after 0s split_load 0
  run_load 1 kv --workers 4 --ranges $(($1 * RANGES))
  wait_calm 600
  say "$1 nodes: $(ask nodes | jq -c '{leaders: map(.leaders), replicas: map(.replicas)}')"
}

# turn FIRST: one run on the nine nodes from FIRST, with a load process for every three. Prints what each put cost.
turn() {
  local nodes node pid cpu frames fsyncs
  nodes=$(seq "$1" $(($1 + 8)))
  frames=$(metric cribwork_transport_frames_sent_total "$nodes") fsyncs=$(metric cribwork_log_fsyncs_total "$nodes")
  cpu=$(cpu_ms "$nodes")
  rm -f "$work"/puts*.json
  for node in "$1" $(($1 + 3)) $(($1 + 6)); do
    "$CRIBWORK" --endpoints "${joins[node]}" workload kv --ranges 1 --workers $((3 * WORKERS)) \
      --duration "${LOAD_SECONDS}s" --output json >"$work/puts$node.json" 2>>"$work/load.log" &
    load+=" $!"
  done
  for pid in $load; do wait "$pid" || fail "the load failed: $(tail -n 5 "$work/load.log")"; done
  load="" cpu=$(($(cpu_ms "$nodes") - cpu))
  frames=$(($(metric cribwork_transport_frames_sent_total "$nodes") - frames))
  fsyncs=$(($(metric cribwork_log_fsyncs_total "$nodes") - fsyncs))
  jq -cs "(map(.ops) | add) as \$puts | {puts_per_s: map(.ops_per_s) | add, cpu_us: ($cpu * 1000 / \$puts),
    frames: ($frames / \$puts), fsyncs: ($fsyncs / \$puts), errors: map(.errors) | add}" "$work"/puts*.json
}

# medians FILE: of each field, but the sum of the errors.
medians() {
  jq -cs '. as $runs | .[0] | with_entries(.key as $name | .value =
    ($runs | map(.[$name]) | sort | .[length / 2 | floor] * 100 | round / 100)) | .errors = ($runs | map(.errors) | add)' "$1"
}

for nodes in 3 3 3 9; do prepare "$nodes"; done
sets=$(ask ranges | jq 'map([.replicas[].store] | sort) | unique | length')
turn 1 >/dev/null
turn 10 >/dev/null
for ((run = 1; run <= RUNS; run++)); do
  turn 1 >>"$work/three"
  turn 10 >>"$work/nine"
  say "three of three: $(tail -n 1 "$work/three"); nine: $(tail -n 1 "$work/nine")"
done
three=$(medians "$work/three") nine=$(medians "$work/nine")
conclude "nine nodes make 0.85 of the puts per CPU second of three clusters of three" \
  '$ratio >= 0.85 and $three.errors + $nine.errors == 0' \
  ratio="$(quotient "$(jq .cpu_us <<<"$three")" "$(jq .cpu_us <<<"$nine")")" three="$three" nine="$nine" copysets="$sets"
