#!/usr/bin/env bash
# Measures the console: console.sh [election] [ranges] [cost]
#
# election  The time from a click on the leader's "Stop" in the demo until a lane shows an entry of a new term.
# ranges    The time from navigation, with empty caches, until the map is drawn; and the growth of each node's RSS.
# cost      Pairs of `workload kv` runs on one cluster, with and without an open console. A browser would take CPU time
#           from the nodes, so the target applies to a replay of its requests. A few pairs use Chromium itself.
#
# Environment: CRIBWORK, KEEP, RUNS (5), RANGES (10000), OPEN_SECONDS (20), PAIRS (20), BROWSER_PAIRS (4), RUN_SECONDS (2).
PARTS="$*" exec "$(dirname "$0")/../clients/figures/run.sh" console console
