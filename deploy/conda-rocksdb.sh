#!/usr/bin/env bash
# Installs conda-forge's RocksDB into DIRECTORY, for `make ROCKSDB=conda`. Does nothing if it is already there.
#   conda-rocksdb.sh DIRECTORY VERSION
# The Rust bindings are generated from the bundled header, so VERSION must be the bundled one.
set -euo pipefail
readonly version=${2:?usage: conda-rocksdb.sh DIRECTORY VERSION} prefix=$1
readonly library=$prefix/lib/librocksdb.so.$version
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
