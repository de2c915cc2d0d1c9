#!/usr/bin/env bash
# A million versions of a thousand keys are collected as garbage: their room comes back, and readers hardly notice.
#
# Environment: VERSIONS (1000000), and that of lib.sh.
. "$(dirname "$0")/lib.sh"
VERSIONS=${VERSIONS:-1000000}
readonly KEYS=1000
# Reads are of a tenth of the keys: the workload writes once what it is going to read.
readonly reads=(kv --api txn --ranges 1 --keys $((KEYS / 10)) --read-percent 100 --workers 4)

start_cluster 3 1
ask config set gc_life_time 0s >/dev/null
# One range, so that each node has one compaction to make.
ask config set split_size 256MiB >/dev/null
ask config set split_load 0 >/dev/null
written=0 rate=$VERSIONS
while ((written < VERSIONS)); do
  say "$written of $VERSIONS versions are written"
  run_load $(((VERSIONS - written) / rate + 1)) kv --api txn --ranges 1 --keys "$KEYS" --workers 64
  written=$((written + $(said ops))) rate=$(said 'ops_per_s | ceil')
done
run_load 30 "${reads[@]}"
before=$(said p99_ms)

ask config set gc_life_time 1s >/dev/null
begun=$SECONDS during=0
while
  run_load 30 "${reads[@]}"
  during=$(jq -n "[$during, $(said p99_ms)] | max")
  (($(metric cribwork_gc_compactions_total) < 3))
do
  ((SECONDS < begun + 900)) || fail "the room of $written versions has not come back"
done
collected=$(metric cribwork_gc_versions_total)

say "$collected versions are collected; what node 1 has on its disk"
stop_node 1
families=$(ask store show "$work/1" | jq -c .families)
conclude "files at most twice as large as what lives, p99 of reads at most twice that before" \
  '$file_bytes <= 2 * $live_bytes and $p99_during_ms <= 2 * $p99_before_ms' \
  versions="$written" collected="$collected" \
  file_bytes="$(jq 'map(select(.name | IN("lock", "write", "txn_default")).files[].bytes) | add' <<<"$families")" \
  live_bytes="$(jq ".[] | select(.name == \"write\") | .bytes / .rows * $KEYS | round" <<<"$families")" \
  p99_before_ms="$before" p99_during_ms="$during"
