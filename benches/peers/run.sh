#!/usr/bin/env bash
# Cribwork beside etcd on this machine: three nodes each on loopback, both clusters up, fsync on every
# commit, runs interleaved (etcd, cribwork, etcd, ...), fresh data. Prints medians (and the spread) of
# throughput and latency, and the CPU time that the three server processes spend on one operation, which
# is the figure that other load on the machine moves least.
#
#   benches/peers/run.sh                        # needs etcd: apt-get install etcd-server
#   RUNS=1 DURATION=3s benches/peers/run.sh     # quick look
#
# Environment: RUNS (3), DURATION (10s), CASES ("put:64 put:256 get:64", operation:workers), KEYS
# (100000), DATA (parent of the data directories; must be a real disk), CRIBWORK, ETCD, ETCD_LOAD (binaries).
set -euo pipefail

cd "$(dirname "$0")/../.."
. benches/peers/lib.sh
CASES=${CASES:-put:64 put:256 get:64}
KEYS=${KEYS:-100000}
ETCD=${ETCD:-etcd}
ETCD_LOAD=${ETCD_LOAD:-$TARGET/release/etcd-load}
readonly PORT_ETCD=23790
readonly ETCD_ENDPOINTS=127.0.0.1:23790,127.0.0.1:23791,127.0.0.1:23792

command -v "$ETCD" >/dev/null || fail "etcd is not installed: apt-get install etcd-server"
need_built cribwork-cli "$CRIBWORK"
need_built cribwork-peers "$ETCD_LOAD"
make_work

start_etcd() {
  local i cluster="" peer
  etcd_pids=()
  for i in 0 1 2; do
    cluster+="${cluster:+,}n$i=http://127.0.0.1:$((PORT_ETCD + 10 + i))"
  done
  for i in 0 1 2; do
    peer=http://127.0.0.1:$((PORT_ETCD + 10 + i))
    "$ETCD" --name "n$i" --data-dir "$work/etcd$i" \
      --listen-client-urls "http://127.0.0.1:$((PORT_ETCD + i))" \
      --advertise-client-urls "http://127.0.0.1:$((PORT_ETCD + i))" \
      --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
      --initial-cluster "$cluster" --initial-cluster-state new \
      >"$work/etcd$i.log" 2>&1 &
    etcd_pids+=($!)
    servers+=($!)
  done
  for i in 0 1 2; do
    wait_until "${etcd_pids[i]}" "$work/etcd$i.log" port_open $((PORT_ETCD + i))
  done
}

# load SYSTEM READ_PERCENT WORKERS DURATION: one run; prints its JSON line.
load() {
  case $1 in
    etcd)
      "$ETCD_LOAD" --endpoints "$ETCD_ENDPOINTS" --workers "$3" --duration "$4" --read-percent "$2" \
        --key-size 16 --value-size 128 --keys "$KEYS" 2>>"$work/load.log"
      ;;
    cribwork)
      "$CRIBWORK" workload kv --endpoints "$CRIBWORK_ENDPOINTS" --workers "$3" --duration "$4" \
        --read-percent "$2" --key-size 16B --value-size 128B --keys "$KEYS" --distribution uniform \
        --output json 2>>"$work/load.log" | tail -n 1
      ;;
  esac || fail "$1 load: $(tail -n 5 "$work/load.log")"
}

table() {
  local format='%-9s %-8s %10s %15s %9s %9s %13s %7s\n' system case
  # shellcheck disable=SC2059 # the format is a constant
  printf "$format" system case ops/s "(min-max)" p50_ms p99_ms server_us/op errors
  for case in $CASES; do
    for system in etcd cribwork; do
      # shellcheck disable=SC2059
      printf "$format" "$system" "${case/:/ }" "$(printf %.0f "$(median 3 "$system" "$case")")" \
        "$(spread 3 "$system" "$case")" "$(printf %.2f "$(median 4 "$system" "$case")")" \
        "$(printf %.2f "$(median 5 "$system" "$case")")" \
        "$(printf %.0f "$(median 6 "$system" "$case")")" \
        "$(total 7 "$system" "$case")"
    done
  done
}

start_etcd
start_cribwork 16
{
  echo "$("$ETCD" --version | head -n 1); $(nproc) cores; data on $(df --output=fstype "$work" | tail -n 1)"
  echo "$RUNS runs of $DURATION a case, 16-byte keys, 128-byte values, $KEYS keys, uniform"
} >&2

# Unmeasured: makes connections and first files, and lets Cribwork split the workload's keys.
for system in etcd cribwork; do
  load "$system" 50 64 2s >/dev/null
done
for case in $CASES; do
  read_percent=0
  [[ $case == get:* ]] && read_percent=100
  for ((run = 1; run <= RUNS; run++)); do
    for system in etcd cribwork; do
      echo "$case, run $run of $RUNS: $system" >&2
      measure "$system" "$case" errors "$read_percent" "${case#*:}" "$DURATION"
    done
  done
done
table
