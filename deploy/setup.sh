#!/usr/bin/env bash
# What `make setup` runs: checks for the tools that the build needs, and installs missing ones where it
# may (root on Debian or Ubuntu). Changes nothing, and takes milliseconds, when all are there.
#
# `setup.sh dist` looks instead for what packaging needs, `setup.sh pgo` for what the training of a profile-guided build
# needs, and `setup.sh chaos` for what faults on real processes need.
set -euo pipefail

# bindgen loads libclang (which is not libclang-cpp) and reads clang's own C headers.
libclang_present() {
  local directory
  for directory in /usr/lib/llvm*/lib ${LIBCLANG_PATH:+"$LIBCLANG_PATH"} /usr/lib /usr/lib64; do
    if compgen -G "$directory/libclang.so*" >/dev/null || compgen -G "$directory/libclang-[0-9]*.so*" >/dev/null; then
      compgen -G "$directory/clang/*/include/stddef.h" >/dev/null && return
    fi
  done
  # Elsewhere, with an installed clang that knows its headers.
  command -v clang >/dev/null && ldconfig -p | grep -qE 'libclang(-[0-9.]+)?\.so'
}

# missing TOOL...: prints those that are not installed.
missing() {
  local tool
  for tool in "$@"; do
    case $tool in
      libclang) libclang_present ;;
      *) command -v "$tool" >/dev/null ;;
    esac || printf '%s ' "$tool"
  done
}

# provide TOOLS PACKAGE...: installs the packages if one of the tools is missing. Fails if one is missing afterwards.
provide() {
  local tools lacking
  read -ra tools <<<"$1"
  shift
  lacking=$(missing "${tools[@]}")
  [[ -n $lacking ]] || return 0
  echo "setup: missing: $lacking" >&2
  if ((EUID == 0)) && command -v apt-get >/dev/null; then
    apt-get update -q >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2
    lacking=$(missing "${tools[@]}")
    [[ -n $lacking ]] || return 0
    echo "setup: still missing after installing: $lacking" >&2
  else
    echo "setup: install them, on Debian or Ubuntu with:" >&2
    echo "  sudo apt-get update && sudo apt-get install --no-install-recommends $*" >&2
  fi
  return 1
}

check_rust() {
  local wanted found
  # The image's build runs this script before it has the sources.
  wanted=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$(dirname "$0")/../Cargo.toml" 2>/dev/null)
  found=$(cargo --version 2>/dev/null | cut -d ' ' -f 2) || true
  printf '%s\n' "$wanted" "$found" | sort --version-sort --check=quiet && return
  echo "setup: missing: Rust $wanted or newer${found:+ (cargo is $found)}; install it with:" >&2
  if command -v rustup >/dev/null; then
    echo "  rustup update stable && rustup default stable" >&2
  else
    echo "  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y" >&2
  fi
  return 1
}

# check_version NAME WANTED FOUND HOMEPAGE: for the tools of which Debian's packages are too old.
check_version() {
  printf '%s\n' "$2" "$3" | sort --version-sort --check=quiet && return
  echo "setup: missing: $1 $2 or newer${3:+ (found $3)}; install it from $4" >&2
  return 1
}

check_node() {
  check_version "npm and Node.js" 26 "$(command -v npm >/dev/null && node --version 2>/dev/null | tr -d v)" https://nodejs.org
}

check_python() {
  check_version Python 3.15 "$(python3 --version 2>/dev/null | cut -d ' ' -f 2)" https://www.python.org
}

# One run names everything that is missing.
status=0
check_rust || status=1
case ${1:-build} in
  build)
    provide "gcc g++ make pkg-config git libclang" libclang-dev g++ make pkg-config git
    # It only speeds up later builds, so a user who cannot install it needs no message.
    provide ccache ccache 2>/dev/null || true
    check_node || echo "setup: without it, the binary is built without the web console" >&2
    ;;
  dist)
    provide "dpkg-deb dpkg-shlibdeps strip readelf" dpkg-dev binutils
    check_python || status=1
    check_node || status=1
    ;;
  pgo)
    provide curl curl
    check_python || status=1
    ;;
  chaos)
    provide "nft ip xfs_io mkfs.ext4 nsenter fallocate losetup" nftables iproute2 xfsprogs e2fsprogs util-linux mount ||
      echo "setup: kinds of faults that need them are skipped" >&2
    ;;
  *)
    echo "usage: setup.sh [build|dist|pgo|chaos]" >&2
    exit 64
    ;;
esac
exit "$status"
