#!/usr/bin/env bash
# Runs the examples that need no zones: `raw` and `bank` against a temporary node, then `embedded`.
#
#   examples/run.sh BIN DIR
#
# BIN is the cribwork binary, and DIR holds the built example binaries. Exits non-zero if any example fails.
set -euo pipefail

fail() {
    echo "examples/run.sh: $*" >&2
    exit 1
}

[[ $# -eq 2 ]] || fail "usage: examples/run.sh BIN DIR"
bin=$1
dir=$2
for program in "$bin" "$dir"/{raw,bank,embedded}; do
    command -v "$program" >/dev/null || fail "$program is not an executable; build it first"
done

# Seconds for the node to start, and for each example to run.
limit=120
work=$(mktemp -d)
node=

cleanup() {
    local status=$?
    if [[ -n $node ]]; then
        # Its data is deleted next, so it needs no graceful shutdown.
        kill -KILL "$node" 2>/dev/null || true
        wait "$node" 2>/dev/null || true
    fi
    if ((status != 0)); then
        echo "end of the node's log:" >&2
        tail -n 20 "$work/node.log" >&2 || true
    fi
    rm -rf "$work"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# The caller's settings must not configure this node.
unset "${!CRIBWORK_@}"
touch "$work/node.log"
"$bin" dev --workers 3 --data-dir "$work/data" --listen 127.0.0.1:0 --http 127.0.0.1:0 >>"$work/node.log" 2>&1 &
node=$!

# When the node is ready, it prints a sample command with its address.
ready='ready: .*--endpoints (127\.0\.0\.1:[0-9]+)[^0-9]'
deadline=$((SECONDS + limit))
until [[ $(<"$work/node.log") =~ $ready ]]; do
    kill -0 "$node" 2>/dev/null || fail "the node exited before it was ready"
    ((SECONDS < deadline)) || fail "the node was not ready within $limit s"
    sleep 0.1
done
endpoint=${BASH_REMATCH[1]}

for example in raw bank; do
    timeout "$limit" "$dir/$example" "$endpoint" || fail "$example failed with status $?"
done
TMPDIR=$work timeout "$limit" "$dir/embedded" || fail "embedded failed with status $?"
