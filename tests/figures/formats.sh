#!/usr/bin/env bash
# Compares the peak memory of a large import with that of a small one, in each format. It needs GNU time.
#
# Environment: MIB (1024) and SMALL_MIB (100), the sizes before compression; VALUE_BYTES (1024), API (kv), FORMATS (all),
# and that of lib.sh.
exec "$(dirname "$0")/../clients/figures/run.sh" formats data
