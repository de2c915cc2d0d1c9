#!/usr/bin/env bash
# Installs TiKV's clients and applications and runs them against clusters of the given binary (see README.md).
#   run.sh BINARY [SUITE...]
# A suite is a directory beside this script. A file or a test in it works too: juicefs/test_large.py.
# The default is all suites but `guides`, `network`, `soak` and those that EXCEPT names.
set -euo pipefail
# shellcheck source=tests/clients/env.sh
. "$(dirname "$0")/env.sh"

usage() {
  echo "run.sh: $1" >&2
  echo "usage: $0 BINARY [SUITE...], where the suites are: ${all_suites[*]}" >&2
  exit 64
}

[[ -f ${1:-} && -x $1 ]] || usage "'${1:-}' is not an executable file"
CRIBWORK=$(realpath "$1")
export CRIBWORK
# Real machines run several workers, which is not the default below four cores.
export NODE_WORKERS=${NODE_WORKERS:-3}
shift
if (($# == 0)); then
  for suite in "${default_suites[@]}"; do
    [[ " ${EXCEPT:-} " == *" $suite "* ]] || set -- "$@" "$suite"
  done
fi
for suite in "${@%%/*}"; do
  [[ " ${all_suites[*]} " == *" $suite "* ]] || usage "there is no suite '$suite'"
done

"$clients/install.sh" "${@%%/*}"
cd "$clients"
output=$(mktemp)
trap 'rm -f "$output"' EXIT

# Runs a command in a network namespace that has only loopback, so that it cannot reach a cloud or its metadata service.
isolated() {
  local options=(--net)
  ((EUID == 0)) || options+=(--map-root-user)
  unshare "${options[@]}" bash -c 'ip link set lo up && exec "$@"' _ "$@"
}

run_suite() {
  case ${1%%/*} in
    rust)
      # Naming the workspace selects the features of `make test`, so that CI reuses that build.
      CRIBWORK_TEST_BINARY=$CRIBWORK cargo test --locked --workspace --test tikv_rust | sed '/^$/d; s/ passed; / passed, /'
      ;;
    go) go/run.sh "$CRIBWORK" ;;
    backup | feed) isolated python -m pytest "$1" ;;
    gateway)
      # The tests build Go programs from the modules that install.sh has downloaded.
      GOPROXY=file://$(go env GOMODCACHE)/cache/download GOSUMDB=off PRIVATE_NETWORK=1 \
        isolated env -u no_proxy python -m pytest "$1"
      ;;
    network | soak) PRIVATE_NETWORK=1 isolated python -m pytest --capture=no "$1" ;;
    *) python -m pytest "$1" ;;
  esac
}

passed=0 failed=0
for suite in "$@"; do
  echo "== $suite"
  status=0
  run_suite "$suite" | tee "$output" || status=$?
  # A suite that reports no counts, or that fails without naming a test, counts as one test.
  suite_passed=$((status == 0)) suite_failed=0
  if [[ $(tail -n 1 "$output") =~ ([0-9]+)\ passed,\ ([0-9]+)\ failed ]]; then
    suite_passed=${BASH_REMATCH[1]} suite_failed=${BASH_REMATCH[2]}
  fi
  ((status == 0 || suite_failed > 0)) || suite_failed=1
  passed=$((passed + suite_passed)) failed=$((failed + suite_failed))
done
echo "== all suites"
echo "$passed passed, $failed failed"
((failed == 0))
