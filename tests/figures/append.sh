#!/usr/bin/env bash
# Transactions are isolated as promised while ranges are split, leaders change and nodes die. So that this means
# something, a client that leaves out what makes transactions serializable has to be caught. Two checkers judge each
# history: the workload's own, and the crate `adya`.
#
# Environment: LOAD_SECONDS (60), SECOND_OPINION (the binary that asks `adya`), and that of lib.sh.
. "$(dirname "$0")/lib.sh"
LOAD_SECONDS=${LOAD_SECONDS:-60}
SECOND_OPINION=${SECOND_OPINION:-$(dirname "$CRIBWORK")/examples/second_opinion}
[[ -x $SECOND_OPINION ]] || fail "no $SECOND_OPINION; run \`make figures ARGS=append\`"
KILL=1
readonly history=$work/history.jsonl
readonly violations='[.verdicts[].violations] | add'

start_cluster 3 1
runs=()
for isolation in serializable snapshot; do
  begin_load "$LOAD_SECONDS" append --isolation "$isolation" --history "$history"
  await "the load to begin" 120 load_ran 1
  # "wapp"
  disturb $((LOAD_SECONDS - 2)) 77617070 split transfer-leader
  say "$isolation: $orders orders were carried out, $refused refused; $kills nodes were killed"
  end_load
  adya=$("$SECOND_OPINION" "$isolation" "$history")
  runs+=("$(jq "{isolation, ok, operations, errors, violations: ($violations), adya: $adya}" <<<"$report")")
done
run_load "$LOAD_SECONDS" append --isolation serializable --without-refresh --history "$history"
adya=$("$SECOND_OPINION" serializable "$history")

conclude "no violation, but with the client that is broken on purpose" \
  'all($runs[]; .ok and .violations == 0 and .adya.valid) and $violations_if_broken > 0 and ($adya_if_broken.valid | not)' \
  runs="$(jq -cs . <<<"${runs[*]}")" violations_if_broken="$(jq "$violations" <<<"$report")" adya_if_broken="$adya"
