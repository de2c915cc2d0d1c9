#!/usr/bin/env bash
# Compiles test executables without optimisation. The Makefile sets it as RUSTC_WORKSPACE_WRAPPER.
#
# A crate's unit tests compile the whole crate a second time, and optimising it takes longer than the tests gain. The
# libraries that they link, and the binaries under test, stay optimised. Cargo's profiles cannot make that distinction.
if [[ " $* " == *" --test "* && " $* " == *" opt-level=1 "* ]]; then
  set -- "$@" -C opt-level=0
fi
# One codegen unit takes a third less CPU time than sixteen, and other crates keep the cores busy. An incremental
# build needs its many small units.
if [[ " $* " != *" incremental="* && " $* " != *" codegen-units="* ]]; then
  set -- "$@" -C codegen-units=1
fi
exec "$@"
