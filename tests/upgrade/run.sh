#!/usr/bin/env bash
# Tests against the released commits in releases.txt (see docs/upgrades.md).
#   run.sh gate BINARY [OPTION...]    upgrades a cluster of each release to BINARY; options: gate.py --help
#   run.sh store COMMIT               has a release write stores/COMMIT again
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/clients/env.sh
. "$here/../clients/env.sh"

readonly cache=${RELEASES_CACHE:-$HOME/.cache/cribwork/releases}
mapfile -t releases < <(grep --only-matching '^[0-9a-f]\{40\}' "$here/releases.txt")

usage() {
  echo "run.sh: $1" >&2
  echo "usage: $0 gate BINARY [OPTION...] | store COMMIT" >&2
  exit 64
}

# build COMMIT: makes sure that $cache/COMMIT/cribwork exists. The commit's own Makefile builds it, through the shared
# ccache. The target directory is a separate one, so that the binary under test is not overwritten.
build() {
  local commit=$1 work=$cache/$1/build
  [[ -x $cache/$commit/cribwork ]] && return
  if ! git -C "$here" cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "run.sh: this clone does not have commit $commit: run git fetch --unshallow" >&2
    exit 1
  fi
  echo "== building ${commit:0:7}, once"
  mkdir -p "$work/source"
  git -C "$here/../.." archive "$commit" | tar -x -C "$work/source"
  MAKEFLAGS='' CARGO_TARGET_DIR=$work/target make -C "$work/source" build
  mv "$work/target/release/cribwork" "$cache/$commit/cribwork"
  rm -rf "$work"
}

((${#releases[@]})) || usage "releases.txt names no commit"
case ${1:-} in
  gate)
    [[ -f ${2:-} && -x $2 ]] || usage "'${2:-}' is not an executable file"
    "$clients/install.sh"
    for commit in "${releases[@]}"; do
      build "$commit"
      echo "== upgrade from ${commit:0:7}"
      python -u "$here/gate.py" "$cache/$commit/cribwork" "$(realpath "$2")" "${@:3}"
    done
    ;;
  store)
    commit=$(git -C "$here" rev-parse --quiet --verify "${2:-}^{commit}") || usage "'${2:-}' is not a commit"
    [[ " ${releases[*]} " == *" $commit "* ]] || usage "$commit is not in releases.txt"
    "$clients/install.sh"
    build "$commit"
    # RocksDB records the host name in its table files, so the node gets a neutral one in a namespace of its own.
    unshare --map-root-user --uts bash -c 'hostname cribwork && exec python "$@"' _ \
      "$here/store.py" "$cache/$commit/cribwork" "$here/stores/${commit:0:7}"
    ;;
  *) usage "no such command: '${1:-}'" ;;
esac
