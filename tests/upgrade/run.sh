#!/usr/bin/env bash
# Tests against the released commits in releases.txt (see docs/contributing/upgrade-tests.md).
#   run.sh gate BINARY [OPTION...]    runs `interface` and `clients`, then a rolling upgrade from each release to BINARY,
#                                     then `api`; options: gate.py --help
#   run.sh interface BINARY           checks that BINARY has every flag, field, metric and RPC of each release
#   run.sh clients BINARY [CLIENTS]   checks the Python and Go clients against those of each release, and BINARY with
#                                     both; CLIENTS is a directory that takes the place of clients/
#   run.sh api [PACKAGE...]           checks that Rust code written against each release compiles
#   run.sh binary COMMIT              builds a release once, and prints the path of its binary
#   run.sh record COMMIT              writes interfaces/COMMIT.txt and COMMIT.clients.txt from a release
#   run.sh store COMMIT               has a release write stores/COMMIT again
#   run.sh backups COMMIT             has a release write backups/COMMIT again
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/clients/env.sh
. "$here/../clients/env.sh"

readonly cache=${RELEASES_CACHE:-$HOME/.cache/cribwork/releases}
mapfile -t releases < <(grep --only-matching '^[0-9a-f]\{40\}' "$here/releases.txt")

usage() {
  echo "run.sh: $1" >&2
  echo "usage: $0 gate BINARY [OPTION...] | interface BINARY | clients BINARY [CLIENTS] | api [PACKAGE...]" >&2
  echo "       $0 {binary|record|store|backups} COMMIT" >&2
  exit 64
}

# require_commit COMMIT
require_commit() {
  git -C "$here" cat-file -e "$1^{commit}" 2>/dev/null && return
  echo "run.sh: this clone does not have commit $1: run git fetch --unshallow" >&2
  exit 1
}

# build COMMIT: makes sure that $cache/COMMIT/cribwork exists. The commit's own Makefile builds it, through the shared
# ccache. The target directory is a separate one, so that the binary under test is not overwritten.
build() {
  local commit=$1 work=$cache/$1/build
  [[ -x $cache/$commit/cribwork ]] && return
  require_commit "$commit"
  echo "== building ${commit:0:7}, once"
  mkdir -p "$work/source"
  git -C "$here/../.." archive "$commit" | tar -x -C "$work/source"
  MAKEFLAGS='' CARGO_TARGET_DIR=$work/target make -C "$work/source" build
  mv "$work/target/release/cribwork" "$cache/$commit/cribwork"
  rm -rf "$work"
}

# check_interface BINARY
check_interface() {
  local commit lists=()
  [[ -f $1 && -x $1 ]] || usage "'$1' is not an executable file"
  "$clients/install.sh"
  for commit in "${releases[@]}"; do
    lists+=("$here/interfaces/${commit:0:7}.txt")
  done
  echo "== interfaces of the releases"
  python -u "$here/interface.py" check "$(realpath "$1")" "$here/../.." "${lists[@]}"
}

# has_clients COMMIT
has_clients() {
  require_commit "$1"
  git -C "$here" cat-file -e "$1:clients/python" 2>/dev/null && git -C "$here" cat-file -e "$1:clients/go" 2>/dev/null
}

# check_clients BINARY [CLIENTS]
check_clients() {
  local commit
  [[ -f $1 && -x $1 ]] || usage "'$1' is not an executable file"
  "$clients/install.sh" go
  for commit in "${releases[@]}"; do
    has_clients "$commit" || continue
    build "$commit"
    echo "== Python and Go clients of ${commit:0:7}"
    python -u "$here/released_clients.py" check "$commit" "$cache/$commit/cribwork" "$(realpath "$1")" \
      "${2:-$here/../../clients}"
  done
  echo "== the comparison of the clients' names"
  python -m pytest --quiet -p no:cacheprovider "$here/test_client_names.py"
}

# check_api [PACKAGE...]
check_api() {
  local commit
  for commit in "${releases[@]}"; do
    echo "== Rust API of ${commit:0:7}"
    (cd "$here" && cargo run --locked --quiet -p cribwork-xtask -- api "$commit" "$@")
  done
}

# select_release COMMIT: sets $commit to the full hash of a release, and builds it.
select_release() {
  commit=$(git -C "$here" rev-parse --quiet --verify "$1^{commit}") || usage "'$1' is not a commit"
  [[ " ${releases[*]} " == *" $commit "* ]] || usage "$commit is not in releases.txt"
  "$clients/install.sh"
  build "$commit"
}

((${#releases[@]})) || usage "releases.txt names no commit"
case ${1:-} in
  gate)
    check_interface "${2:-}"
    check_clients "$2"
    for commit in "${releases[@]}"; do
      build "$commit"
      echo "== upgrade from ${commit:0:7}"
      python -u "$here/gate.py" "$cache/$commit/cribwork" "$(realpath "$2")" "${@:3}"
    done
    check_api
    ;;
  interface) check_interface "${2:-}" ;;
  clients) check_clients "${2:-}" "${3:-}" ;;
  api) check_api "${@:2}" ;;
  binary)
    select_release "${2:-}" >&2
    echo "$cache/$commit/cribwork"
    ;;
  record)
    select_release "${2:-}"
    sources=$(mktemp -d)
    trap 'rm -rf "$sources"' EXIT
    git -C "$here/../.." archive "$commit" crates proto | tar -x -C "$sources"
    python -u "$here/interface.py" record "$cache/$commit/cribwork" "$sources" "$here/interfaces/${commit:0:7}.txt"
    touch "$here/interfaces/${commit:0:7}.deviations"
    if has_clients "$commit"; then
      "$clients/install.sh" go
      python -u "$here/released_clients.py" record "$commit"
    fi
    ;;
  store)
    select_release "${2:-}"
    # RocksDB records the host name in its table files, so the node gets a neutral one in a namespace of its own.
    unshare --map-root-user --uts bash -c 'hostname cribwork && exec python "$@"' _ \
      "$here/store.py" "$cache/$commit/cribwork" "$here/stores/${commit:0:7}"
    ;;
  backups)
    select_release "${2:-}"
    python "$here/backups.py" "$cache/$commit/cribwork" "$here/backups/${commit:0:7}"
    ;;
  *) usage "no such command: '${1:-}'" ;;
esac
