#!/usr/bin/env bash
# Cribwork's bank beside PostgreSQL on this machine: serializable transfers between 1,000 accounts. Three
# Cribwork nodes, and a PostgreSQL primary with two standbys of which one has to confirm each commit, so that
# on both sides two of three have it on disk. Both clusters up, runs interleaved, new clusters for each case.
# Prints medians (and the spread) of throughput and latency, and the CPU time that all server processes spend
# on one transfer, which is the figure that other load on the machine moves least.
#
#   benches/peers/bank.sh                       # needs PostgreSQL: apt-get install postgresql
#   RUNS=1 DURATION=3s benches/peers/bank.sh    # quick look
#
# Environment: RUNS (3), DURATION (10s), CASES ("1:16 1:64 16:16 16:64", ranges:workers), DATA (parent of the
# data directories; must be a real disk), CRIBWORK, PG_BANK (binaries), PG_BIN (directory of PostgreSQL's).
set -euo pipefail

cd "$(dirname "$0")/../.."
. benches/peers/lib.sh
CASES=${CASES:-1:16 1:64 16:16 16:64}
PG_BANK=${PG_BANK:-$TARGET/release/pg-bank}
PG_BIN=${PG_BIN:-$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)}
readonly ACCOUNTS=1000
readonly PORT_POSTGRES=25430

[[ -x $PG_BIN/postgres ]] || fail "no $PG_BIN/postgres: apt-get install postgresql, or set PG_BIN"
need_built cribwork-cli "$CRIBWORK"
need_built cribwork-peers "$PG_BANK"
make_work

# PostgreSQL refuses to run as root.
as_postgres=()
if ((EUID == 0)); then
  as_postgres=(env --chdir=/ setpriv --reuid=postgres --regid=postgres --init-groups)
  chmod a+x "$work"
fi

# start_postgres_node NUMBER SETTING...: on its data directory, with PostgreSQL's defaults but for these.
start_postgres_node() {
  local settings=(-c "port=$((PORT_POSTGRES + $1))" -c unix_socket_directories=) setting
  for setting in "${@:2}"; do
    settings+=(-c "$setting")
  done
  "${as_postgres[@]}" "$PG_BIN/postgres" -D "$work/postgres/$1" "${settings[@]}" >"$work/postgres$1.log" 2>&1 &
  postgres_pids+=($!)
  servers+=($!)
  wait_until $! "$work/postgres$1.log" \
    "$PG_BIN/pg_isready" --quiet --host 127.0.0.1 --port $((PORT_POSTGRES + $1))
}

standbys_confirm() {
  local query="SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
  [[ $("$PG_BIN/psql" -h 127.0.0.1 -p "$PORT_POSTGRES" -U postgres -Atc "$query") == 2 ]]
}

# start_postgres WORKERS: a primary and two standbys; their processes are in postgres_pids.
start_postgres() {
  local i connections="max_connections=$(($1 > 80 ? $1 + 20 : 100))"
  postgres_pids=()
  mkdir "$work/postgres"
  ((EUID)) || chown postgres "$work/postgres"
  "${as_postgres[@]}" "$PG_BIN/initdb" -D "$work/postgres/0" -U postgres --auth trust \
    >"$work/initdb.log" 2>&1 || fail "initdb: $(tail -n 5 "$work/initdb.log")"
  start_postgres_node 0 "$connections" "synchronous_standby_names=ANY 1 (s1,s2)"
  for i in 1 2; do
    # The slot keeps what the standby has not got yet. Its first start syncs all files, so this need not.
    "${as_postgres[@]}" "$PG_BIN/pg_basebackup" -h 127.0.0.1 -p "$PORT_POSTGRES" -U postgres \
      -D "$work/postgres/$i" --checkpoint fast --no-sync --write-recovery-conf --create-slot --slot "s$i" \
      >"$work/basebackup.log" 2>&1 || fail "pg_basebackup: $(tail -n 5 "$work/basebackup.log")"
    start_postgres_node "$i" "$connections" "cluster_name=s$i"
  done
  wait_until "${postgres_pids[0]}" "$work/postgres0.log" standbys_confirm
}

# load SYSTEM RANGES WORKERS DURATION: one run; prints its JSON line.
load() {
  case $1 in
    postgres)
      "$PG_BANK" --connect "host=127.0.0.1 port=$PORT_POSTGRES user=postgres" \
        --accounts "$ACCOUNTS" --workers "$3" --duration "$4" 2>>"$work/load.log"
      ;;
    cribwork)
      "$CRIBWORK" workload bank --endpoints "$CRIBWORK_ENDPOINTS" --isolation serializable --receipts off \
        --accounts "$ACCOUNTS" --ranges "$2" --workers "$3" --duration "$4" \
        --output json 2>>"$work/load.log" | tail -n 1
      ;;
  esac || fail "$1 load: $(tail -n 5 "$work/load.log")"
}

# divide PRINTF_FORMAT NUMBER NUMBER
divide() { awk -v f="$1" -v a="$2" -v b="$3" 'BEGIN { printf f, b ? a / b : 0 }'; }

table() {
  local format='%6s %7s %-9s %11s %13s %6s %18s %7s %7s %16s %6s\n' system case
  # shellcheck disable=SC2059 # the format is a constant
  printf "$format" ranges workers system transfers/s "(min-max)" ratio server_us/transfer p50_ms p99_ms \
    retries/transfer errors
  for case in $CASES; do
    for system in postgres cribwork; do
      # shellcheck disable=SC2059
      printf "$format" "${case%:*}" "${case#*:}" "$system" \
        "$(printf %.0f "$(median 3 "$system" "$case")")" "$(spread 3 "$system" "$case")" \
        "$(divide %.2f "$(median 3 "$system" "$case")" "$(median 3 postgres "$case")")" \
        "$(printf %.0f "$(median 6 "$system" "$case")")" \
        "$(printf %.1f "$(median 4 "$system" "$case")")" "$(printf %.1f "$(median 5 "$system" "$case")")" \
        "$(divide %.3f "$(total 8 "$system" "$case")" "$(total 7 "$system" "$case")")" \
        "$(total 9 "$system" "$case")"
    done
  done
}

{
  echo "$("$PG_BIN/postgres" --version); $(nproc) cores; data on $(df --output=fstype "$work" | tail -n 1)"
  echo "$RUNS runs of $DURATION a case, $ACCOUNTS accounts, serializable"
} >&2
for case in $CASES; do
  ranges=${case%:*} workers=${case#*:}
  start_postgres "$workers"
  start_cribwork 1
  # Unmeasured: first files and plans; Cribwork splits the accounts and spreads their leaders.
  for system in postgres cribwork; do
    load "$system" "$ranges" "$workers" 2s >/dev/null
  done
  for ((run = 1; run <= RUNS; run++)); do
    for system in postgres cribwork; do
      echo "$ranges ranges, $workers workers, run $run of $RUNS: $system" >&2
      measure "$system" "$case" "ops conflicts errors" "$ranges" "$workers" "$DURATION"
    done
  done
  stop_servers
  rm -rf "$work"/postgres "$work"/cribwork?
done
table
