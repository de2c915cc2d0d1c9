"""The measurements behind tests/figures/stall.sh and tests/figures/scans.sh."""
