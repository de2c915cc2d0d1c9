#!/usr/bin/env bash
# Compares the etcd v3 API of a Cribwork binary with a current etcd (see ../README.md). It needs no Rust build.
#   api.sh BINARY [--runs N] [--duration SECONDS] [GROUP | CASE]...
set -euo pipefail

if ! [[ -f ${1:-} && -x $1 ]]; then
  echo "usage: $0 BINARY [--runs N] [--duration SECONDS] [GROUP | CASE]..." >&2
  exit 64
fi
CRIBWORK=$(realpath "$1")
shift
[[ " $*" == *" api"* ]] || set -- "$@" api
CRIBWORK=$CRIBWORK DURATION=${DURATION:-3} exec "$(dirname "$0")/compare.sh" "$@"
