#!/usr/bin/env bash
# The placement leader restarts ten times, after SIGTERM and after kill -9 in turn, while two JuiceFS clients write.
#
# Environment: that of lib.sh; RESTARTS (10).
exec "$(dirname "$0")/../clients/figures/run.sh" stall juicefs
