#!/usr/bin/env bash
# Writes to many ranges share the fsyncs of each node, and their messages share frames.
#
# Environment: that of lib.sh.
. "$(dirname "$0")/lib.sh"
readonly kv=(kv --ranges 16 --workers 64 --read-percent 0)

# counts: fsyncs, messages and frames of each node.
counts() {
  local node name
  for node in 1 2 3; do
    for name in log_fsyncs transport_messages_sent transport_frames_sent; do
      metric "cribwork_${name}_total" "$node"
    done | jq -s .
  done | jq -cs .
}

start_cluster 3 1
run_load 1 "${kv[@]}"
before=$(counts)
run_load 10 "${kv[@]}"
spent=$(jq -n "[$(counts), $before] | transpose | map(transpose | map(first - last))")

conclude "on each node under 0.15 fsyncs for each write, and over 2 messages in a frame" \
  '($fsyncs_per_write | max) < 0.15 and ($messages_per_frame | min) > 2' writes="$(said ops)" \
  fsyncs_per_write="$(jq "map(.[0] / $(said ops) * 1000 | round / 1000)" <<<"$spent")" \
  messages_per_frame="$(jq 'map(.[1] / .[2] * 100 | round / 100)' <<<"$spent")"
