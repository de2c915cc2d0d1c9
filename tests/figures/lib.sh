# What the scripts share: a cluster of real processes, commands to it, loads, and the line at the end. Sourced.
# Everything lives below $work, and every process that was started is killed, whyever the script ends.
#
# Environment: BIN or CRIBWORK (the binary), TMPDIR (a real disk: on a tmpfs fsync is free), KEEP=1 (leaves data and logs).

set -euo pipefail
shopt -s inherit_errexit

figure=$(basename "$0" .sh)
for tool in jq ps mktemp; do
  command -v "$tool" >/dev/null || { echo "$figure: no $tool; install jq, procps and coreutils" >&2; exit 1; }
done
[[ -n ${EPOCHREALTIME:-} ]] || { echo "$figure: needs bash 5 or later" >&2; exit 1; }
CRIBWORK=${BIN:-${CRIBWORK:-}}
CRIBWORK=${CRIBWORK:-${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../../target}/release/cribwork}
[[ -x $CRIBWORK ]] || { echo "$figure: no $CRIBWORK; run \`make figures ARGS=$figure\`, or set CRIBWORK" >&2; exit 1; }
# Settings of whoever runs this are not those of the nodes.
unset "${!CRIBWORK_@}"

work=$(mktemp -d "${TMPDIR:-/tmp}/cribwork-figures.XXXXXX")
grpc=() http=() pids=() # By node, from 1: ports, and processes that run.
leaving=""              # The process of a node that was told to stop.
joins=()                # By node: the endpoints of its cluster.
node_flags=()           # More flags for the nodes that start from now on.
load=""                 # The processes of the load.
concluded=""

say() { echo "$figure: $*" >&2; }

# fail WHY: gives up, also from within $(...).
fail() {
  say "$*"
  echo "$*" >"$work/error"
  exit 1
}

now_ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }

# gone PID: whether a process has ended.
gone() {
  local stat fields
  { read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 0
  # Its first thread may end before the others, which hold its files and ports.
  read -ra fields <<<"${stat##*) }"
  [[ ${fields[0]} == Z ]] && ((fields[17] <= 1))
}

kill_now() {
  local looks=1000
  kill -9 "$1" 2>/dev/null || true
  until gone "$1" || ((--looks == 0)); do sleep 0.01; done
}

kill_all() {
  local pid
  for pid in "${pids[@]}" $leaving $load; do kill_now "$pid"; done
  pids=() leaving="" load=""
}

finish() {
  local status=$? why="a command failed, see stderr"
  trap '' INT TERM
  kill_all
  if [[ -z $concluded ]] && ((status != 130)); then
    [[ ! -e $work/error ]] || why=$(<"$work/error")
    jq -cn --arg figure "$figure" --arg error "$why" '{figure: $figure, holds: false, error: $error}'
    status=1
  fi
  if [[ -n ${KEEP:-} ]]; then say "data and logs are in $work"; else rm -rf "$work"; fi
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT TERM

check_nodes() {
  local node
  for node in "${!pids[@]}"; do
    ! gone "${pids[node]}" || fail "node $node has ended by itself: $(tail -n 5 "$work/$node.log")"
  done
}

# await WHAT SECONDS COMMAND...: until the command succeeds.
await() {
  local what=$1 deadline=$((SECONDS + $2))
  shift 2
  until "$@"; do
    check_nodes
    ((SECONDS < deadline)) || fail "still waiting for $what"
    sleep "${pause:-0.05}"
  done
}

port_open() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Below the ports that the system gives to outgoing connections: nobody may take that of a node that is down.
free_port() {
  local port
  while
    port=$((21000 + RANDOM % 11000))
    [[ " ${grpc[*]} ${http[*]} " == *" $port "* ]] || port_open "$port"
  do :; done
  echo "$port"
}

# start_node NODE: for the first time, or again. Node N holds store N.
start_node() {
  local node=$1
  [[ -n ${grpc[node]:-} ]] || grpc[node]=$(free_port)
  [[ -n ${http[node]:-} ]] || http[node]=$(free_port)
  "$CRIBWORK" start --data-dir "$work/$node" --listen "127.0.0.1:${grpc[node]}" \
    --http "127.0.0.1:${http[node]}" --join "${joins[node]:-$CRIBWORK_ENDPOINTS}" "${node_flags[@]}" \
    >>"$work/$node.log" 2>&1 &
  pids[node]=$!
  # So that the shell does not tell of its end.
  disown "$!"
}

kill_node() {
  kill_now "${pids[$1]}"
  unset "pids[$1]"
}

# stop_node NODE: as a service manager does.
stop_node() {
  leaving=${pids[$1]}
  unset "pids[$1]"
  kill "$leaving"
  await "node $1 to stop" 30 gone "$leaving"
  leaving=""
}

# get NODE PATH: what its HTTP port answers, the status line first.
get() {
  {
    printf 'GET %s HTTP/1.1\r\nHost: figures\r\nConnection: close\r\n\r\n' "$2" >&3
    timeout 5 cat <&3
  } 2>/dev/null 3<>"/dev/tcp/127.0.0.1/${http[$1]}"
}

all_ready() {
  local node
  for node in "${!pids[@]}"; do
    [[ $(get "$node" /ready) == "HTTP/1.1 200"* ]] || return 1
  done
}

wait_ready() { await "all nodes to be ready" "${start_seconds:-120}" all_ready; }

# Ends all nodes as a crash does, and starts them again; `restart_ms` is how long it took until all served.
restart_all() {
  local node begun
  for node in 1 2 3; do kill_node "$node"; done
  begun=$(now_ms)
  for node in 1 2 3; do start_node "$node"; done
  wait_ready
  restart_ms=$(($(now_ms) - begun))
}

# cpu_ms [NODES]: CPU time of all nodes, or of these. The command name may hold spaces: fields count from its closing
# parenthesis.
cpu_ms() {
  local node stat fields ticks=0
  for node in ${1:-"${!pids[@]}"}; do
    read -r stat <"/proc/${pids[node]}/stat"
    read -ra fields <<<"${stat##*) }"
    ticks=$((ticks + fields[11] + fields[12]))
  done
  # Linux counts 100 of them a second here, whatever it does inside.
  echo $((ticks * 10))
}

# What all nodes together take of one core during a minute: garbage collection looks at each range once in that time.
idle_cpu_percent() {
  local before
  before=$(cpu_ms)
  say "a minute of idleness"
  sleep 60
  jq -n "($(cpu_ms) - $before) / 600 | . * 100 | round / 100"
}

# metric NAME [NODE]: its sum over the nodes that run, or of that one. Names are in docs/reference/metrics.md.
metric() {
  local node text name value sum=0
  for node in ${2:-"${!pids[@]}"}; do
    text=$(get "$node" /metrics) || fail "node $node tells no metrics"
    while read -r name value _; do
      if [[ ${name%%\{*} == "$1" ]]; then sum=$((sum + value)); fi
    done <<<"$text"
  done
  echo "$sum"
}

# io_bytes NODE FIELD: what its process has read (rchar) or written (wchar), whether or not the page cache had it.
io_bytes() {
  local name value
  while read -r name value; do
    if [[ $name == "$2:" ]]; then echo "$value"; fi
  done <"/proc/${pids[$1]}/io"
}

# wait_still NODE SECONDS: until the node has read and written under 1 MiB in five seconds, so that no compaction runs.
wait_still() {
  local deadline=$((SECONDS + $2)) before=-1048576 now
  while now=$(($(io_bytes "$1" rchar) + $(io_bytes "$1" wchar))) && ((now - before >= 1048576)); do
    check_nodes
    ((SECONDS < deadline)) || fail "node $1 keeps reading or writing"
    before=$now
    sleep 5
  done
}

# start_cluster NODES RANGES: in place of the one before. `init_ms` is how long it took from `init` until all served.
start_cluster() {
  kill_all
  rm -rf "${work:?}"/*
  grpc=() http=() joins=()
  add_cluster "$@"
}

# add_cluster NODES RANGES: beside those that run, with the next node numbers. Commands go to it from now on.
add_cluster() {
  local node begun first=$((${#grpc[@]} + 1)) last=$((${#grpc[@]} + $1))
  CRIBWORK_ENDPOINTS=""
  for ((node = first; node <= last; node++)); do
    grpc[node]=$(free_port)
    CRIBWORK_ENDPOINTS+="${CRIBWORK_ENDPOINTS:+,}127.0.0.1:${grpc[node]}"
  done
  export CRIBWORK_ENDPOINTS
  for ((node = first; node <= last; node++)); do
    joins[node]=$CRIBWORK_ENDPOINTS
    start_node "$node"
  done
  for ((node = first; node <= last; node++)); do await "node $node to listen" 30 port_open "${grpc[node]}"; done
  begun=$(now_ms)
  ask init --ranges "$2" --timeout "${start_seconds:-120}s" >/dev/null
  wait_ready
  init_ms=$(($(now_ms) - begun))
}

# configure KEY VALUE [KEY VALUE...]: changes settings of the cluster.
configure() {
  while (($#)); do
    ask config set "$1" "$2" --timeout 60s >/dev/null
    shift 2
  done
}

# ask COMMAND...: what `cribwork COMMAND...` answers, in JSON.
ask() { "$CRIBWORK" "$@" --output json; }

# sees COMMAND FILTER: whether the answer is as jq's FILTER says.
sees() { ask "$1" 2>/dev/null | jq -e "$2" >/dev/null; }

# wait_calm SECONDS: until placement has had nothing to do for five seconds; `calm_since` is when that began.
wait_calm() {
  local deadline=$((SECONDS + $1))
  calm_since=$SECONDS
  until ((SECONDS > calm_since + 5)); do
    sees status '.operators + .leaderless + .under_replicated == 0' || calm_since=$SECONDS
    check_nodes
    ((SECONDS < deadline)) || fail "placement has not come to rest"
    sleep 0.2
  done
}

# wait_swept RANGES: until garbage collection has been through them, for versions and for expired values. It does so
# once under each new leader, and wakes each for that.
wait_swept() { await "garbage collection to look at all ranges" 300 has_swept "$1"; }
has_swept() { (($(metric cribwork_gc_sweeps_total) >= 2 * $1)); }

# begin_load SECONDS ARGUMENT...: starts `cribwork workload ARGUMENT...`.
begin_load() {
  load_until=$((SECONDS + $1 + 180))
  : >"$work/load.log"
  "$CRIBWORK" workload "${@:2}" --duration "$1s" --output json >"$work/load.json" 2>"$work/load.log" &
  load=$!
  disown "$load"
}

# load_ran SECONDS: whether the load has been under way for so long, set-up not counted, or has ended.
load_ran() {
  local rest seconds=-1
  while read -r _ rest; do
    if [[ $rest =~ ^([0-9]+)\ s\ of\  ]]; then seconds=${BASH_REMATCH[1]}; fi
  done <"$work/load.log"
  ((seconds >= $1)) || gone "$load"
}

# end_load: waits for its end; what it says is in `report`.
end_load() {
  # Twenty looks a second would take a tenth of a core from what is measured.
  pause=0.5 await "the load to end" $((load_until - SECONDS)) gone "$load"
  load=""
  report=$(tail -n 1 "$work/load.json")
  [[ -n $report ]] || fail "the load failed: $(tail -n 5 "$work/load.log")"
  say "$report"
}

run_load() {
  begin_load "$@"
  end_load
}

# said FIELD: of the last report.
said() { jq ".$1" <<<"$report"; }

# Builds tests/clients/go/load, the load through client-go, and installs Go if it is missing.
build_go_load() {
  say "building the load"
  (
    # shellcheck source=tests/clients/env.sh
    . "$(dirname "${BASH_SOURCE[0]}")/../clients/env.sh"
    go -C "$clients/go" build -o "$work/.load" ./load 2>/dev/null && exit
    "$clients/install.sh" go
    go -C "$clients/go" build -o "$work/.load" ./load
  ) >&2
}

# go_load SECONDS ACTION FLAG...: runs that program, which stops its load after SECONDS; what it says is in `report`.
go_load() {
  load_until=$((SECONDS + $1 + 180))
  "$work/.load" "$2" -endpoints "$CRIBWORK_ENDPOINTS" -log "$work/client.log" -duration "$1s" "${@:3}" \
    >"$work/load.json" 2>"$work/load.log" &
  load=$!
  disown "$load"
  end_load
}

# go_fill SECONDS FLAG...: writes all keys, or gives up after SECONDS.
go_fill() {
  go_load "$1" fill "${@:2}"
  [[ $(said complete) == true ]] || fail "only $(said mib) MiB were written in $1 s"
}

# median NUMBER...
median() { jq -s 'sort | .[length / 2 | floor]' <<<"$*"; }

# quotient A B: to two decimal places.
quotient() { jq -n "$1 / $2 * 100 | round / 100"; }

# shares: a JSON array of the bytes that each of the stores holds, by the sizes of its ranges.
shares() {
  ask ranges | jq -c --argjson nodes ${#pids[@]} \
    '[range(1; $nodes + 1) as $store | map(select(any(.replicas[]; .store == $store)) | .size_bytes // 0) | add // 0]'
}

# wait_split MIB SECONDS: until no range is larger, and placement has nothing left to do.
wait_split() {
  pause=1 await "ranges of at most $1 MiB" "$2" sees ranges "map(.size_bytes // 0) | max | . > 0 and . <= $1 * 1048576"
  wait_calm "$2"
}

# order TAG KIND...: gives one order of these kinds, chosen at random like its range. It may be refused. TAG is what the
# load's keys begin with, in hexadecimal; four bytes that spread them follow.
order() {
  local tag=$1 kinds=("${@:2}") kind words
  kind=${kinds[RANDOM % ${#kinds[@]}]}
  words=0x$tag$(printf '%04x%04x' $((RANDOM * 2)) $((RANDOM * 2)))
  if [[ $kind != split ]]; then
    words=$(ask ranges | jq -r --arg kind "$kind" --argjson a $RANDOM --argjson b $RANDOM --argjson nodes ${#grpc[@]} '
      def any_of: .[$b % length];
      .[$a % length] as $range | [$range.replicas[].store] as $held
      | if $kind == "merge" then [$range.id]
        elif $kind == "transfer-leader" then [$range.id, ($held - [$range.leader_store] | any_of)]
        else [$range.id, ($held | any_of), ([range(1; $nodes + 1)] - $held | any_of)] end
      | join(" ")') || return
  fi
  # shellcheck disable=SC2086 # several words
  "$CRIBWORK" "$kind" $words --timeout 20s
}

# disturb SECONDS TAG KIND...: such orders without a pause, until the load has run for so long. With KILL=1 a node is
# killed every ten seconds, and started again after the next order. Counts in `orders`, `refused` and `kills`.
disturb() {
  local victim next=10
  orders=0 refused=0 kills=0
  until load_ran "$1"; do
    victim=""
    if ((${KILL:-0})) && load_ran "$next"; then
      victim=$((RANDOM % ${#pids[@]} + 1)) next=$((next + 10)) kills=$((kills + 1))
      kill_node "$victim"
    fi
    if order "${@:2}" >>"$work/orders.log" 2>&1; then orders=$((orders + 1)); else refused=$((refused + 1)); fi
    [[ -z $victim ]] || start_node "$victim"
  done
  wait_ready
}

# conclude WANTED CONDITION NAME=VALUE...: prints the line, and ends the script. A VALUE is JSON; CONDITION is jq's, and
# knows each as $NAME.
conclude() {
  local wanted=$1 condition=$2 value values=() line
  shift 2
  check_nodes
  for value in "$@"; do values+=(--argjson "${value%%=*}" "${value#*=}"); done
  # Nothing measured is no success: in jq null is less than any number.
  line=$(jq -cn --arg figure "$figure" "${values[@]}" --arg wanted "$wanted" \
    "{figure: \$figure, holds: (all(\$ARGS.named[]; . != null) and ($condition))} + \$ARGS.named")
  concluded=1
  echo "$line"
  jq -e .holds <<<"$line" >/dev/null || exit 1
  exit 0
}
