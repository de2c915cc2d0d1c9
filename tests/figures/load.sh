#!/usr/bin/env bash
# A range that grows is split by itself, again and again, and writes hardly notice. Needs some 15 GiB of disk.
#
# Environment: MIB (2048), how much is written; WORKERS (16, as the workload has by itself); and that of lib.sh.
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-2048}
# So many keys that hardly any is written twice.
readonly kv=(kv --ranges 1 --workers "${WORKERS:-16}" --keys 100000000 --value-size 1KiB)

start_cluster 3 1
# What is written before the comparison begins stays in one range.
ask config set split_size 256MiB >/dev/null
ask config set split_load 0 >/dev/null
# Long enough for flushes to be a part of it.
run_load 15 "${kv[@]}"
before=$(said p99_ms) written=$(said ops) errors=$(said errors)
sees status '.ranges == 2' || fail "a range was split too early"
ask config set split_size 16MiB >/dev/null

# In few, long runs, of which the worst counts. Over many ranges, fewer writes share a round.
during=0 rate=$(said 'ops_per_s / 2.5 | ceil')
while ((written < MIB * 1024)); do
  say "$((written / 1024)) of $MIB MiB are written"
  run_load $(((MIB * 1024 - written) / rate + 60)) "${kv[@]}"
  rate=$(said 'ops_per_s | ceil')
  written=$((written + $(said ops))) errors=$((errors + $(said errors)))
  during=$(jq -n "[$during, $(said p99_ms)] | max")
done
at_end=$(ask status | jq .ranges)
many_ranges() { sees status '.ranges > 100'; }
await "the last splits" 120 many_ranges

conclude "over 100 ranges by themselves, p99 of writes at most 3 times that before the first split" \
  '$ranges > 100 and $p99_during_ms <= 3 * $p99_before_ms and $errors == 0' \
  written_mib="$((written / 1024))" ranges_at_end_of_load="$at_end" ranges="$(ask status | jq .ranges)" \
  p99_before_ms="$before" p99_during_ms="$during" errors="$errors"
