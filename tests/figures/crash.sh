#!/usr/bin/env bash
# Each node in turn dies and comes back while money moves, and then all at once: nothing acknowledged is lost, and a node
# that is back soon leads its share again.
#
# Environment: that of lib.sh.
. "$(dirname "$0")/lib.sh"

# leaders_spread: whether each of the three nodes leads five or six ranges.
leaders_spread() { sees ranges '[group_by(.leader_store)[] | length] | length == 3 and min >= 5 and max <= 6'; }
leads_nothing() { sees ranges "all(.leader_store | . != $1 and . > 0)"; }

# spread_ms: how long it takes from now.
spread_ms() {
  local begun
  begun=$(now_ms)
  await "leaders to spread" 60 leaders_spread
  echo $(($(now_ms) - begun))
}

start_cluster 3 16
at_start=$((init_ms + $(spread_ms)))
kill_node 1
await "others to lead" 30 leads_nothing 1
start_node 1
after_return=$(spread_ms)

begin_load 30 bank --workers 16
for node in 1 2 3; do
  await "money to move" 120 load_ran $((node * 8 - 5))
  say "node $node dies"
  kill_node "$node"
  await "money to move without it" 30 load_ran $((node * 8 - 2))
  start_node "$node"
  wait_ready
done
end_load
in_turn=$(jq -c '{ok, committed, acknowledged_lost, errors, unknown, max_gap_ms}' <<<"$report")

begin_load 10 bank --workers 16
await "money to move" 120 load_ran 4
say "all nodes die"
kill -9 "${pids[@]}"
restart_all
end_load

conclude "right books, no error and gaps under 2000 ms; right books after a death of all; 5 or 6 leaders each within 10 s" \
  '($in_turn | .ok and .errors == 0 and .max_gap_ms < 2000) and $all_at_once.ok
    and $spread_at_start_ms < 10000 and $spread_after_return_ms < 10000' \
  in_turn="$in_turn" all_at_once="$(jq -c '{ok, committed, acknowledged_lost}' <<<"$report")" \
  spread_at_start_ms="$at_start" spread_after_return_ms="$after_return"
