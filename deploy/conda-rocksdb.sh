#!/usr/bin/env bash
# Installs conda-forge's RocksDB into DIRECTORY, for `make ROCKSDB=conda`. Does nothing if it is already there.
#   conda-rocksdb.sh DIRECTORY
set -euo pipefail
readonly prefix=${1:?usage: conda-rocksdb.sh DIRECTORY}

# The Rust bindings are generated from the bundled header, so only the bundled version may be linked.
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = ".*+\(.*\)"$/\1/p;}' "$(dirname "$0")/../Cargo.lock")
readonly library=$prefix/lib/librocksdb.so.${version:?Cargo.lock names no RocksDB version}
[[ -e $library ]] && exit

if ! command -v micromamba >/dev/null; then
  echo "setup: ROCKSDB=conda needs micromamba; install it, or leave ROCKSDB out to compile RocksDB" >&2
  exit 1
fi
micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "rocksdb==$version=*_default" >&2
if [[ ! -e $library ]]; then
  echo "setup: conda-forge's package has no $library; leave ROCKSDB out to compile RocksDB" >&2
  exit 1
fi
