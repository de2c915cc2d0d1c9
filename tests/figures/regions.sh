#!/usr/bin/env bash
# Nine nodes in three regions, 60 to 150 ms apart. The region with the leaders is lost under the bank workload, and returns.
#
# Environment: CRIBWORK, the binary. The example `latency` must be in the same directory.
exec "$(dirname "$0")/../clients/figures/run.sh" regions
