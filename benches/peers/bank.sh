#!/usr/bin/env bash
# Compares with PostgreSQL. CASES holds RANGES:WORKERS pairs; compare.sh has more cases and peers.
set -euo pipefail

cases=()
for case in ${CASES:-1:16 1:64 16:16 16:64}; do
  cases+=("transfer,ranges=${case%:*},workers=${case#*:},peers=postgres")
done
exec "$(dirname "$0")/compare.sh" "${cases[@]}"
