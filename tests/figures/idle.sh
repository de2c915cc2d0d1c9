#!/usr/bin/env bash
# A cluster of a thousand ranges that nobody uses costs next to nothing.
#
# Environment: that of lib.sh.
. "$(dirname "$0")/lib.sh"

start_cluster 3 1000
wait_calm 300
wait_swept 1000
conclude "all three nodes together under 3 % of a core" '$idle_cpu_percent < 3' idle_cpu_percent="$(idle_cpu_percent)"
