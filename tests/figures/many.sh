#!/usr/bin/env bash
# Ten thousand ranges on three nodes: they start quickly, cost next to nothing while nobody needs them, and are there at
# once when somebody does.
#
# Environment: RANGES (10000), and that of lib.sh.
. "$(dirname "$0")/lib.sh"
RANGES=${RANGES:-10000}
# Of the cluster whose memory is compared.
readonly FEW=16
# Ranges of the loads, beside the others. From 2,000 live replicas on, a node would not leave idle ones alone for 30 s.
readonly LOADED=1800

live() { metric cribwork_raft_live_replicas; }
at_most_live() { (($(live) <= $1)); }

# wait_cold RANGES: until idle replicas are cold. Those of the placement group stay live, and now and then some are
# compared with each other.
wait_cold() { await "idle replicas to go cold" 300 at_most_live $((12 + 3 * $1 / 100)); }

# What all nodes hold at rest. The allocator gives pages back within ten seconds of their last use; before that, this
# would be the memory of instances that were closed a moment ago.
memory_kib() {
  local pid sum=0
  sleep 15
  for pid in "${pids[@]}"; do sum=$((sum + $(ps -o rss= -p "$pid"))); done
  echo "$sum"
}

say "three nodes with $FEW ranges, to compare their memory"
start_cluster 3 "$FEW"
restart_all
wait_calm 300
wait_cold "$FEW"
few_kib=$(memory_kib)

say "three nodes with $RANGES ranges"
start_cluster 3 "$RANGES"
# By default, the instances that fit their memory budget stay open for minutes.
configure cold_after 30s
say "they served after $init_ms ms; all are killed and started again"
restart_all
say "they served after $restart_ms ms"
wait_calm 900
wait_swept "$RANGES"
wait_cold "$RANGES"
many_kib=$(memory_kib) idle=$(idle_cpu_percent)

say "$LOADED more ranges are made and written to"
run_load 1 kv --ranges "$LOADED"
wait_calm 900
run_load 5 kv --ranges "$LOADED" --workers 64
begun=$(now_ms) woken=$(live)
wait_cold "$RANGES"
cold_ms=$(($(now_ms) - begun))

say "they were cold after $cold_ms ms; one write after the other, each to one at random"
before=$(live)
run_load 3 kv --ranges "$LOADED" --workers 1
first_writes=$((($(live) - before) / 3)) first_write_p99_ms=$(said p99_ms)

wait_cold "$RANGES"
# The keys of the load begin with "wkv_".
led=$(ask ranges | jq -c '
  [.[] | select(.start_hex | startswith("776b765f")).leader_store] | group_by(.) | max_by(length)')
node=$(jq first <<<"$led")
say "200 workers ask for all of them at once, and node $node dies"
load_begins() { [[ $(<"$work/load.log") == *"starting the workload"* ]]; }
begin_load 5 kv --ranges "$LOADED" --workers 200 --log-level info
await "the load to begin" 120 load_begins
kill_node "$node"
end_load

wanted="init under 60 s; restart under 10 s; idle CPU of all nodes under 5 % of a core; a cold replica under 10 KiB; "
wanted+="cold after 30 s, and 5 s to notice; p99 of first writes under 20 ms; all ranges served 1000 ms after a death"
conclude "$wanted" \
  '$init_ms < 60000 and $restart_ms < 10000 and $idle_cpu_percent < 5 and $cold_replica_kib < 10
    and $woken_replicas > 4000 and $cold_ms < 35000 and $first_writes >= 300 and $first_write_p99_ms < 20
    and $ranges_of_killed >= 200 and $after_kill_ms < 1000 and $errors_after_kill == 0' \
  ranges="$RANGES" init_ms="$init_ms" restart_ms="$restart_ms" \
  idle_cpu_percent="$idle" \
  cold_replica_kib="$(jq -n "($many_kib - $few_kib) / (3 * ($RANGES - $FEW)) | . * 100 | round / 100")" \
  woken_replicas="$woken" cold_ms="$cold_ms" \
  first_writes="$first_writes" first_write_p99_ms="$first_write_p99_ms" \
  ranges_of_killed="$(jq length <<<"$led")" after_kill_ms="$(said max_range_gap_ms)" errors_after_kill="$(said errors)"
