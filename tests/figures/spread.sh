#!/usr/bin/env bash
# Raw keys under one prefix spread over the nodes: client-go writes `session:UUID` keys into one range of six nodes.
#
# Environment: MIB (2048), VALUE_KIB (16), SPLIT_MIB (32), NODES (6), LIMIT_SECONDS (1800: for the load, and again for
# the splits and moves), and that of lib.sh.
# shellcheck disable=SC2016 # The condition at the end is a jq program.
# shellcheck source=tests/figures/lib.sh
. "$(dirname "$0")/lib.sh"
MIB=${MIB:-2048} VALUE_KIB=${VALUE_KIB:-16} SPLIT_MIB=${SPLIT_MIB:-32} NODES=${NODES:-6}
LIMIT_SECONDS=${LIMIT_SECONDS:-1800}
readonly count=$((MIB * 1024 / VALUE_KIB))
readonly keys=(-prefix session: -keys "$count" -value $((VALUE_KIB * 1024)))

build_go_load
start_cluster "$NODES" 1
configure merge_below 0B split_size "${SPLIT_MIB}MiB"
go_fill "$LIMIT_SECONDS" "${keys[@]}" -workers 16
load_s=$(said 'seconds | round') loaded=$SECONDS
wait_split "$SPLIT_MIB" "$LIMIT_SECONDS"
settle_s=$((calm_since - loaded)) held=$(shares)
go_load "$LIMIT_SECONDS" count "${keys[@]}"

conclude "each node holds within 25 % of the mean, and a scan finds every key" \
  '$deviation_percent <= 25 and $scanned == $keys' \
  deviation_percent="$(jq '(add / length) as $mean | map(. / $mean - 1 | fabs) | max * 100 | round' <<<"$held")" \
  mib_by_node="$(jq -c 'map(. / 1048576 | round)' <<<"$held")" ranges="$(ask status | jq .ranges)" \
  leaders_by_node="$(ask nodes | jq -c 'map(.leaders)')" keys="$count" scanned="$(said operations)" \
  load_s="$load_s" settle_s="$settle_s"
