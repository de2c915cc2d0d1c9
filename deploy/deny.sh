#!/usr/bin/env bash
# Checks the dependencies against deny.toml. The first run installs cargo-deny below the directory CACHE.
#   deny.sh CACHE verify                   licences, sources and duplicates
#   deny.sh CACHE audit [--if-reachable]   advisories; with the option, an unreachable database is no failure
set -euo pipefail

readonly version=0.19.0
# cargo-deny's default database.
readonly database=https://github.com/RustSec/advisory-db

case "${1:+$#} ${*:2}" in
  "2 verify" | "2 audit" | "3 audit --if-reachable") ;;
  *)
    echo "usage: deny.sh CACHE verify | deny.sh CACHE audit [--if-reachable]" >&2
    exit 64
    ;;
esac
prefix=$(realpath --canonicalize-missing "$1")/cargo-deny-$version
readonly prefix program=$prefix/bin/cargo-deny

is_installed() {
  [[ $("$program" --version 2>/dev/null) == "cargo-deny $version" ]]
}

install_once() {
  is_installed && return
  # Clones share the cache, so two of them may get here at once.
  mkdir -p "${prefix%/*}"
  exec 9>"$prefix.lock"
  flock 9
  if ! is_installed; then
    rm -rf "$prefix"
    if command -v micromamba >/dev/null; then
      micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "cargo-deny==$version" >&2
    else
      echo "deny: compiling cargo-deny $version, once; with micromamba it would be downloaded" >&2
      # The Makefile's target directory and flags are for Cribwork's own build.
      env -u CARGO_TARGET_DIR -u RUSTFLAGS cargo install --locked --version "$version" --root "$prefix" cargo-deny >&2
    fi
  fi
  exec 9>&-
  if ! is_installed; then
    echo "deny: $program is not cargo-deny $version after installing it" >&2
    exit 1
  fi
}

checks=(licenses sources bans)
if [[ $2 == audit ]]; then
  checks=(advisories)
  if ! GIT_TERMINAL_PROMPT=0 timeout 30 git ls-remote "$database" HEAD >/dev/null; then
    echo "audit: advisories were NOT checked, because $database cannot be reached" >&2
    [[ ${3:-} == --if-reachable ]] && exit 0
    exit 1
  fi
fi

install_once
cd "$(dirname "$0")/.."
exec "$program" --locked --workspace check "${checks[@]}"
