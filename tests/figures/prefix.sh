#!/usr/bin/env bash
# A shared prefix costs client-go little: raw gets and puts of `session:UUID` keys, against those of plain UUIDs. Both
# are split by size on the same cluster, and take turns. It also prints the rates of a client that has scanned the
# prefix first, and so has looked ranges up by their bounds.
#
# Environment: KEYS (16000 of 1 KiB, in ranges of 1 MiB), NODES (6), WORKERS (64), RUNS (3), LOAD_SECONDS (5), and that
# of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
KEYS=${KEYS:-16000} NODES=${NODES:-6} WORKERS=${WORKERS:-64} RUNS=${RUNS:-3} LOAD_SECONDS=${LOAD_SECONDS:-5}

build_go_load
start_cluster "$NODES" 1
configure merge_below 0B split_load 0 cold_after 0s split_size 1MiB
for prefix in "" session:; do go_fill 600 -prefix "$prefix" -keys "$KEYS" -value 1024 -batch 64; done
wait_split 1 600
configure split_size 256MiB
ranges=$(ask ranges | jq 'map(select(.start_hex | startswith("73657373696f6e3a"))) | length')

declare -A rates=([plain]="" [prefixed]="" [scanned]="")
# measure ACTION: leaves the median rates and their ratios in `measured`.
measure() {
  local run kind plain prefixed scanned flags
  rates=([plain]="" [prefixed]="" [scanned]="")
  for ((run = 1; run <= RUNS; run++)); do
    for kind in plain prefixed scanned; do
      flags=(-keys "$KEYS" -value 1024 -workers "$WORKERS")
      [[ $kind == plain ]] || flags+=(-prefix session:)
      [[ $kind != scanned ]] || flags+=(-scan-first)
      go_load "$LOAD_SECONDS" "$1" "${flags[@]}"
      rates[$kind]+=" $(said 'per_s | round')"
    done
  done
  plain=$(median "${rates[plain]}") prefixed=$(median "${rates[prefixed]}") scanned=$(median "${rates[scanned]}")
  measured=$(jq -cn "{plain_per_s: $plain, prefixed_per_s: $prefixed, ratio: $(quotient "$prefixed" "$plain"),
    ratio_after_a_scan: $(quotient "$scanned" "$plain")}")
}

measure get
gets=$measured
measure put
conclude "gets and puts under a prefix that is split reach 0.8 of the rate without one" \
  '$gets.ratio >= 0.8 and $puts.ratio >= 0.8 and $ranges_in_prefix > 1' \
  gets="$gets" puts="$measured" ranges_in_prefix="$ranges" ranges="$(ask status | jq .ranges)"
