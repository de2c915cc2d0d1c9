#!/usr/bin/env bash
# Generated rows are imported, exported, imported into a second cluster and exported again. All three files are equal,
# and no command takes much memory. Half of the bytes are in small values, half in values of several MiB.
#
# Environment: MIB (1024: keys and values together), SMALL (256: bytes of a small value), NODES (1), APIS ("kv txn"),
# and that of lib.sh.
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-1024} SMALL=${SMALL:-256} NODES=${NODES:-1} APIS=${APIS:-kv txn}
[[ -x /usr/bin/time ]] || fail "no /usr/bin/time; install GNU time"
# Hidden, because a new cluster removes everything else in $work.
readonly files=$work/.files
mkdir "$files"

# Prints rows in key order and in the form of an export. Runs of small rows and of large ones take turns, and every
# other value is binary.
generate() {
  awk -v total=$((MIB << 20)) -v small="$SMALL" '
    function row(size, from) {
      from = 1 + 2 * int(rand() * 30000)
      if (++rows % 2) printf "{\"key\":\"k%011d\",\"value\":\"%s\"}\n", rows, substr(digits, from, size)
      else printf "{\"key_hex\":\"%sff\",\"value_hex\":\"ff%s\"}\n", hex(sprintf("%011d", rows)), substr(digits, from, 2 * size - 2)
      bytes += 12 + size
    }
    function hex(number) { gsub(/./, "3&", number); return "6b" number }
    BEGIN {
      srand(1)
      # The period is longer than the window of the compression on disk.
      for (i = 0; i < 65536; i++) digits = digits sprintf("%04x", int(rand() * 65536))
      while (length(digits) < 13 * 2 ^ 20) digits = digits digits
      run = total / 8
      while (bytes < total) {
        for (end = bytes + run; bytes < end;) row(small)
        for (end = bytes + run; bytes < end;) row((1 + rows % 6) * 2 ^ 20)
      }
    }'
}

measured='{}'
# measure NAME COMMAND...: runs `cribwork COMMAND...`, and notes its peak RSS and its time.
measure() {
  local kib seconds
  /usr/bin/time -o "$files/time" -f '%M %e' "$CRIBWORK" "${@:2}" || fail "$1 failed"
  read -r kib seconds <"$files/time"
  say "$1: peak RSS $((kib / 1024)) MiB, $seconds s"
  measured=$(jq -c --arg name "$1" ". + {(\$name): {rss_mib: ($kib / 1024 | ceil), seconds: $seconds}}" <<<"$measured")
}

say "generating $MIB MiB"
generate >"$files/rows"
equal=true
for api in $APIS; do
  from=rows
  for cluster in first second; do
    start_cluster "$NODES" 1
    measure "${api}_import_$cluster" "$api" import "$files/$from" >&2
    measure "${api}_export_$cluster" "$api" export >"$files/$cluster"
    cmp "$files/rows" "$files/$cluster" >&2 || equal=false
    from=$cluster
  done
  rm "$files/first" "$files/second"
done

conclude "every export equals the input, and every command stays below 200 MiB" '$equal and $rss_mib < 200' \
  mib="$MIB" rows="$(wc -l <"$files/rows")" equal="$equal" \
  rss_mib="$(jq 'map(.rss_mib) | max' <<<"$measured")" commands="$measured"
