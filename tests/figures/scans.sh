#!/usr/bin/env bash
# 32 clients scan 100 MiB each at once, with one request each: raw and transactional, unary and on BatchCommands,
# reading their answers and not. Another client reads single keys meanwhile.
#
# Environment: that of lib.sh.
exec "$(dirname "$0")/../clients/figures/run.sh" scans
