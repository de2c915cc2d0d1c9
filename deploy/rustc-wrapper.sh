#!/usr/bin/env bash
# Shortens the build of this workspace's crates. The Makefile sets it as RUSTC_WORKSPACE_WRAPPER.

# `make unit` builds the tests of the package CRIBWORK_UNIT, and the libraries of the packages in CRIBWORK_UNIT_NEEDS.
# Every other target fails at once, so cargo leaves it for a later build (decision 0104).
if [[ -n $CRIBWORK_UNIT && -n $CARGO_PKG_NAME && $CARGO_PKG_NAME != "$CRIBWORK_UNIT" ]]; then
  if [[ " $CRIBWORK_UNIT_NEEDS " != *" $CARGO_PKG_NAME "* || " $* " == *" --test "* ]]; then
    exit 1
  fi
fi
# A crate's unit tests compile the whole crate a second time, and optimising it takes longer than the tests gain. The
# libraries that they link, and the binaries under test, stay optimised. Cargo's profiles cannot make that distinction.
if [[ " $* " == *" --test "* && " $* " == *" opt-level=1 "* ]]; then
  set -- "$@" -C opt-level=0
# The test build's optimised crates compile faster with less inlining and LLVM's simpler instruction selection. That
# drops some of the markers of a variable's lifetime, so stack colouring would give two live variables one slot.
elif [[ " $* " == *" opt-level=1 "* && " $* " == *" debug-assertions=on "* ]]; then
  set -- "$@" -C 'llvm-args=-inline-threshold=20 -inlinehint-threshold=50 -fast-isel -no-stack-coloring'
fi
# One codegen unit takes a third less CPU time than sixteen, and other crates keep the cores busy. An incremental
# build needs its many small units.
if [[ " $* " != *" incremental="* && " $* " != *" codegen-units="* ]]; then
  set -- "$@" -C codegen-units=1
fi
exec "$@"
