#!/usr/bin/env bash
# Compiles the bundled RocksDB quickly into DIRECTORY/librocksdb.a, for `make ROCKSDB=unity`. Does nothing if it is
# already there. JOBS limits the number of compilers.
#   unity-rocksdb.sh DIRECTORY
#
# Most of a normal build goes into parsing the same headers for each source file. This one joins the files into a few
# units, as RocksDB's own target unity.a does, and optimises only one of them (decision 0054).
set -euo pipefail
prefix=$(realpath --canonicalize-missing "${1:?usage: unity-rocksdb.sh DIRECTORY}")
readonly prefix library=$prefix/librocksdb.a
cd "$(dirname "$0")/.."

# Fewer units take less time and more memory.
readonly units=5 memory_per_job_kib=$((3 * 1024 * 1024))
# The files in which reads and writes of memtables spend their time.
readonly hot='^(db/(db_iter|dbformat|log_writer|memtable|write_batch|write_thread)|memory/.*arena|memtable/skiplistrep|table/merging_iterator|util/(coding|comparator|crc32c|hash|xxhash))\.cc$'
# As in the build script of librocksdb-sys, for Linux with LZ4.
readonly defines=(NDEBUG LZ4 OS_LINUX HAVE_{ALIGNED_NEW,UINT128_EXTENSION} ROCKSDB_{PLATFORM,LIB_IO}_POSIX
  ROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)

# Clones share the cache, so two of them may get here at once.
mkdir -p "$prefix"
exec 9>"$prefix/lock"
flock 9
[[ -e $library ]] && exit

metadata=$(cargo metadata --locked --format-version 1 --filter-platform host-tuple)
sources_of() { grep -oP "\"manifest_path\":\"\\K[^\"]*/$1(-[0-9][^\"/]*)?(?=/Cargo.toml\")" <<<"$metadata"; }
crate=$(sources_of librocksdb-sys)
lz4=$(sources_of lz4-sys)

rm -rf "$prefix/work"
mkdir "$prefix/work"
cd "$prefix/work"
as_includes() { sed 's/.*/#include "&"/'; }
grep -E "$hot" "$crate/rocksdb_lib_sources.txt" | as_includes >hot.cc
grep -vE "$hot|^$" "$crate/rocksdb_lib_sources.txt" | sed 's|^util/build_version|build_version|' | as_includes >rest
split --number "l/$units" --additional-suffix .cc rest unit-

jobs=$(awk -v cores="$(nproc)" -v each="$memory_per_job_kib" \
  '/^MemAvailable:/ { fit = int($2 / each); print (fit < 1 ? 1 : fit < cores ? fit : cores) }' /proc/meminfo)
read -ra compiler <<<"${CXX:-g++}"
echo "setup: compiling RocksDB, once; this takes a few minutes" >&2
if ! { echo -O1 hot.cc && printf -- '-O0 %s\n' unit-*.cc; } |
  xargs --max-lines=1 --max-procs "${JOBS:-$jobs}" "${compiler[@]}" -c -std=c++20 -w -pipe -fPIE -include cstdint \
    "${defines[@]/#/-D}" -I"$crate"{/rocksdb/include,/rocksdb,} -I"$lz4/liblz4/lib"; then
  echo "setup: the quick build of RocksDB failed; run make with ROCKSDB=bundled for the normal one" >&2
  exit 1
fi
ar rcs librocksdb.a hot.o unit-*.o
mv librocksdb.a "$library"
rm -r "$prefix/work"
