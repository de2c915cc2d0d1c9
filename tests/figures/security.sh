#!/usr/bin/env bash
# Measures what TLS and rights cost in `workload kv` on three nodes: throughput, and the nodes' CPU time per operation.
#
# Two clusters of one binary differ by several percent. So the kinds of cluster take turns, each time with a new one,
# and their medians are compared. Rights are measured within each cluster that has TLS, by pairs of runs with `auth` off
# and on. The figure for rights is the median of the pairs' ratios.
#
# Environment: CLUSTERS (5) of each kind; RUNS (3) of each variant on a cluster; RUN_SECONDS (5); WORKERS (64);
# READ_PERCENT (50); API (raw); BASELINE, another binary to compare with in plaintext; and that of lib.sh.
# shellcheck disable=SC2016 # The conditions are jq programs.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
CLUSTERS=${CLUSTERS:-5} RUNS=${RUNS:-3} RUN_SECONDS=${RUN_SECONDS:-5} BASELINE=${BASELINE:-}
[[ -z $BASELINE || -x $BASELINE ]] || fail "BASELINE is not an executable file: $BASELINE"
for count in "$CLUSTERS" "$RUNS" "$RUN_SECONDS"; do
  [[ $count =~ ^[1-9][0-9]*$ ]] || fail "CLUSTERS, RUNS and RUN_SECONDS must be whole numbers above 0"
done

# Few keys, because a run with reads first loads them all, and that counts as CPU time.
readonly kv=(kv --api "${API:-raw}" --workers "${WORKERS:-64}" --read-percent "${READ_PERCENT:-50}" --keys 10000)
# `start_cluster` keeps only the hidden files of $work.
readonly certs=$work/.certs runs=$work/.runs.json user=bench

# new_cluster: its first run splits the keys into 16 ranges and balances their leaders.
new_cluster() {
  start_cluster 3 1
  ask config set split_load 0 >/dev/null
  run_load 2 "${kv[@]}" --ranges 16
}

# measure VARIANT ARGUMENT...: one run. With `--ranges 1` it leaves the ranges as they are, and needs no cluster right.
measure() {
  local before spent
  before=$(cpu_ms)
  run_load "$RUN_SECONDS" "${kv[@]}" --ranges 1 "${@:2}"
  spent=$(($(cpu_ms) - before))
  (($(said errors) == 0 && $(said ops) > 0)) || fail "operations failed in a run of $1: $report"
  jq -c --arg variant "$1" --argjson spent "$spent" \
    '{variant: $variant, ops_per_s, cpu_us_per_op: ($spent * 1000 / .ops)}' <<<"$report" >>"$runs"
}

# measure_plaintext VARIANT BINARY
measure_plaintext() {
  local CRIBWORK=$2 run
  new_cluster
  for ((run = 0; run < RUNS; run++)); do measure "$1"; done
}

measure_tls() {
  local -x CRIBWORK_CERTS_DIR=$certs
  local run variant order
  new_cluster
  {
    ask user create "$user"
    ask role create "$user"
    ask role grant "$user" write --space "${API:-raw}" --prefix wkv_
    ask user grant "$user" "$user"
  } >/dev/null
  for ((run = 0; run < RUNS; run++)); do
    # A cluster slows down as its data grows, so each variant goes first in every other pair.
    if (((cluster + run) % 2)); then order=(rights tls); else order=(tls rights); fi
    for variant in "${order[@]}"; do
      if [[ $variant == rights ]]; then ask config set auth on; else ask config set auth off; fi >/dev/null
      measure "$variant" --user "$user"
    done
  done
}

# computed EXPRESSION: in jq, over all runs, to one decimal place.
computed() {
  jq -s 'def median: sort | (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2;
    def runs($variant; field): map(select(.variant == $variant) | field);
    def percent($variant; $base; field): (runs($variant; field) | median) / (runs($base; field) | median) * 100;
    def paired_percent($variant; $base; field):
      [runs($variant; field), runs($base; field)] | transpose | map(first / last * 100) | median;
    '"$1"' | . * 10 | round / 10' "$runs"
}

# compare NAME FUNCTION VARIANT BASE: adds the variant's throughput and CPU time, in percent of the base's.
compare() {
  results+=("$1_percent=$(computed "$2(\"$3\"; \"$4\"; .ops_per_s)")")
  results+=("$1_cpu_percent=$(computed "$2(\"$3\"; \"$4\"; .cpu_us_per_op)")")
}

{
  ask cert init --certs-dir "$certs"
  ask cert node 127.0.0.1 --certs-dir "$certs"
  ask cert user root --certs-dir "$certs"
  ask cert user "$user" --certs-dir "$certs"
} >/dev/null

kinds=(plaintext tls ${BASELINE:+baseline})
for ((cluster = 0; cluster < CLUSTERS; cluster++)); do
  for ((turn = 0; turn < ${#kinds[@]}; turn++)); do
    kind=${kinds[(cluster + turn) % ${#kinds[@]}]}
    say "cluster $((cluster + 1)) of $CLUSTERS: $kind"
    case $kind in
      plaintext) measure_plaintext plaintext "$CRIBWORK" ;;
      baseline) measure_plaintext baseline "$BASELINE" ;;
      tls) measure_tls ;;
    esac
  done
done

results=()
for variant in "${kinds[@]}" rights; do
  for field in ops_per_s cpu_us_per_op; do
    results+=("${variant}_$field=$(computed "runs(\"$variant\"; .$field) | median")")
  done
done
wanted="TLS keeps 90 % of the throughput, and rights 98 % of that"
condition='$tls_percent >= 90 and $rights_percent >= 98'
compare tls percent tls plaintext
compare rights paired_percent rights tls
if [[ -n $BASELINE ]]; then
  wanted+="; plaintext keeps 99 % of the baseline's" condition+=' and $plaintext_percent >= 99'
  compare plaintext percent plaintext baseline
fi
conclude "$wanted" "$condition" "${results[@]}"
