#!/usr/bin/env bash
# Measures the change feed: feed.sh [latency] [bank] [idle]. Without arguments, all three.
#   latency  From the answer to a commit until its change arrives, for one writer: in one range, and across two.
#   bank     The bank's throughput with one feed over all of it, against that without. Medians of alternating runs.
#   idle     The extra CPU time of all nodes for a feed over many idle ranges.
#
# Environment: COMMITS (500), RUNS (5), RUN_SECONDS (5), RANGES (10000), IDLE_SECONDS (25), and that of lib.sh.
# shellcheck disable=SC2016,SC2317,SC2329 # The conditions are jq programs, and `await` calls functions by name.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
COMMITS=${COMMITS:-500} RUNS=${RUNS:-5} RUN_SECONDS=${RUN_SECONDS:-5} RANGES=${RANGES:-10000}
IDLE_SECONDS=${IDLE_SECONDS:-25}

wanted="" condition=true results=()
# record WANTED CONDITION NAME=VALUE...: adds to the arguments of `conclude`.
record() {
  wanted+="${wanted:+; }$1" condition+=" and $2"
  results+=("${@:3}")
  say "${*:3}"
}

checkpoints() { grep -c '^{"checkpoint"' "$work/feed.json" || true; }
has_checkpoints() {
  ! gone "$leaving" || fail "the feed has ended: $(tail -n 5 "$work/feed.log")"
  (($(checkpoints) >= $1))
}

# begin_feed ARGUMENT...: starts a feed, and waits until it advances. lib.sh kills `leaving` if the script ends early.
begin_feed() {
  : >"$work/feed.json"
  "$CRIBWORK" feed follow "$@" --output json >"$work/feed.json" 2>"$work/feed.log" &
  leaving=$!
  disown "$leaving"
  await "the feed to advance" 120 has_checkpoints 2
}

end_feed() {
  has_checkpoints 2
  kill_now "$leaving"
  leaving=""
}

measure_latency() {
  local one across
  start_cluster 3 1
  one=$(ask workload feed --commits "$COMMITS" --ranges 1)
  across=$(ask workload feed --commits "$COMMITS" --ranges 2)
  record "commit to change: median at most 10 ms in one range, 30 ms across ranges" \
    '$one_range_p50_ms <= 10 and $across_ranges_p50_ms <= 30' \
    one_range_p50_ms="$(jq .p50_ms <<<"$one")" one_range_p99_ms="$(jq .p99_ms <<<"$one")" \
    across_ranges_p50_ms="$(jq .p50_ms <<<"$across")" across_ranges_p99_ms="$(jq .p99_ms <<<"$across")"
}

run_bank() {
  run_load "$RUN_SECONDS" bank
  [[ $(said ok) == true ]] || fail "the bank failed: $report"
}

# A transfer writes two balances and a receipt.
has_transfers() { (($(grep -c '^{"key"' "$work/feed.json" || true) >= 3 * $1)); }
median() { printf '%s\n' "$@" | jq -s 'sort | .[length / 2 | floor]'; }

measure_bank() {
  local run without=() with=()
  start_cluster 3 1
  # The first run also splits the ranges and balances their leaders.
  run_load 1 bank
  for ((run = 0; run < RUNS; run++)); do
    run_bank
    without+=("$(said ops_per_s)")
    begin_feed --prefix bank
    run_bank
    with+=("$(said ops_per_s)")
    # A feed that falls behind would cost less than it should.
    pause=0.5 await "the feed to have every transfer" 3 has_transfers "$(said committed)"
    end_feed
  done
  record "the bank keeps 85 % of its throughput" '$bank_percent >= 85' \
    bank_ops_per_s="$(median "${without[@]}")" bank_with_feed_ops_per_s="$(median "${with[@]}")" \
    bank_percent="$(jq -n "$(median "${with[@]}") / $(median "${without[@]}") * 1000 | round / 10")"
}

# What all nodes together take of one core.
cpu_percent() {
  local before
  before=$(cpu_ms)
  sleep "$IDLE_SECONDS"
  jq -n "($(cpu_ms) - $before) / $IDLE_SECONDS * 10 | round / 100"
}

live() { metric cribwork_raft_live_replicas; }
# The replicas of the placement group stay live, and so do a few that are being compared.
is_cold() { (($(live) <= 12 + 3 * RANGES / 100)); }

measure_idle() {
  local without with first
  start_cluster 3 "$RANGES"
  configure cold_after 30s
  wait_calm 300
  pause=1 wait_swept "$RANGES"
  # Garbage collection would visit every range once a minute, which is longer than a measurement.
  ask config set gc_life_time 0s >/dev/null
  begin_feed
  pause=1 await "idle replicas to go cold" 300 is_cold
  first=$(checkpoints) with=$(cpu_percent)
  has_checkpoints $((first + 1)) || fail "the feed did not advance"
  end_feed
  without=$(cpu_percent)
  record "an idle feed costs at most 1 % of a core" '$idle_feed_cpu_percent <= 1' \
    ranges="$RANGES" idle_cpu_percent="$without" \
    idle_feed_cpu_percent="$(jq -n "($with - $without) * 100 | round / 100")" \
    idle_checkpoints="$(($(checkpoints) - first))"
}

(($#)) || set -- latency bank idle
for part in "$@"; do
  [[ $part =~ ^(latency|bank|idle)$ ]] || fail "there is no part '$part'; use latency, bank or idle"
done
for part in "$@"; do
  case $part in
    latency) measure_latency ;;
    bank) measure_bank ;;
    idle) measure_idle ;;
  esac
done
conclude "$wanted" "$condition" "${results[@]}"
