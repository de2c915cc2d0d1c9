#!/usr/bin/env bash
# Compares with Debian's etcd. CASES holds OPERATION:WORKERS pairs; compare.sh has more cases and peers.
set -euo pipefail

cases=()
for case in ${CASES:-put:64 put:256 get:64}; do
  cases+=("${case%:*},workers=${case#*:},keys=${KEYS:-100000},peers=etcd-debian")
done
exec "$(dirname "$0")/compare.sh" "${cases[@]}"
