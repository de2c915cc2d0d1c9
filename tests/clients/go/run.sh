#!/usr/bin/env bash
# Runs the tests of this module against BINARY, with both versions of client-go (see README.md).
#   run.sh BINARY [FLAG OF GO TEST...]
set -euo pipefail

if [[ ! -f ${1:-} || ! -x $1 ]]; then
  echo "usage: $0 BINARY [FLAG OF GO TEST...]" >&2
  exit 64
fi
CRIBWORK_BINARY=$(realpath "$1")
shift
cd "$(dirname "$0")"

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Go reads its telemetry mode from a file. A directory of our own leaves the user's setting alone.
export CRIBWORK_BINARY CGO_ENABLED=0 TEST_TELEMETRY_DIR=$scratch/telemetry
mkdir "$TEST_TELEMETRY_DIR"
echo off >"$TEST_TELEMETRY_DIR/mode"

status=0
for version in ${CRIBWORK_GO_VERSIONS:-2026 v207}; do
  case $version in
    2026) select=() ;;
    v207) select=(-modfile v207.mod -tags v207) ;;
    *) echo "CRIBWORK_GO_VERSIONS: there is no version '$version'" >&2 && exit 64 ;;
  esac
  echo "== client-go $(go list "${select[@]}" -m -f '{{.Version}}' github.com/tikv/client-go/v2)"
  # The tests mostly wait for faults and for locks to expire, so more of them than cores run at once.
  go test "${select[@]}" -vet=off -v -count 1 -p 1 -parallel 4 -timeout 1h ./... "$@" |
    tee -a "$scratch/output" | sed -u '/^=== \(RUN\|PAUSE\|CONT\)/d' || status=1
done

count() { grep -c -- "^ *--- $1: " "$scratch/output" || true; }
echo "$(count PASS) passed, $(count FAIL) failed"
exit "$status"
