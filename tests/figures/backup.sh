#!/usr/bin/env bash
# Measures the speed and the memory of a backup and a restore, against the rate at which `workload kv` wrote the data.
#
# Environment: MIB (1024: the values to write), NODES (3), and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-1024} NODES=${NODES:-3}
[[ -x /usr/bin/time ]] || fail "no /usr/bin/time; install GNU time"
# Hidden, because a new cluster removes everything else in $work.
readonly files=$work/.files
mkdir "$files"

measured='{}'
# measure NAME COMMAND...: runs `cribwork COMMAND...`, and records its peak RSS and its time.
measure() {
  local kib seconds
  /usr/bin/time -o "$files/time" -f '%M %e' "$CRIBWORK" "${@:2}" --output json >"$files/$1.json" || fail "$1 failed"
  read -r kib seconds <"$files/time"
  say "$1: peak RSS $((kib / 1024)) MiB, $seconds s"
  measured=$(jq -c --arg name "$1" ". + {(\$name): {rss_mib: ($kib / 1024 | ceil), seconds: $seconds}}" <<<"$measured")
}

start_cluster "$NODES" 1
say "writing $MIB MiB"
written=0 load_s=0
while ((written < MIB * 1024)); do
  run_load 10 kv --api txn --workers 64 --ranges 16 --keys 100000000 --value-size 1KiB
  written=$((written + $(said ops))) load_s=$((load_s + 10))
done
measure backup backup create "$files/backup"
measure verify backup verify "$files/backup"
start_cluster "$NODES" 1
measure restore restore "$files/backup"

rows=$(jq .txn_rows "$files/backup.json")
ratio() { jq ".$1.seconds | $rows / . / ($written / $load_s) * 10 | round / 10" <<<"$measured"; }
conclude "backup at least 5 times as fast as the workload, restore as fast; every command below 512 MiB" \
  '$backup_ratio >= 5 and $restore_ratio >= 1 and $rss_mib < 512' \
  rows="$rows" stored_mib="$(jq '.stored_bytes / 1048576 | round' "$files/backup.json")" \
  workload_rows_per_s="$((written / load_s))" backup_ratio="$(ratio backup)" restore_ratio="$(ratio restore)" \
  rss_mib="$(jq 'map(.rss_mib) | max' <<<"$measured")" commands="$measured"
