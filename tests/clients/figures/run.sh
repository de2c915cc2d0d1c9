#!/usr/bin/env bash
# Installs what a figure needs, and measures it.
#   run.sh FIGURE [PART...]      PART is an argument of install.sh
set -euo pipefail
# shellcheck source=tests/clients/env.sh
. "$(dirname "$0")/../env.sh"

export CRIBWORK=${CRIBWORK:-${CARGO_TARGET_DIR:-$clients/../../target}/release/cribwork}
if [[ ! -x $CRIBWORK ]]; then
  echo "$1: no $CRIBWORK; run \`make figures ARGS=$1\`, or set CRIBWORK" >&2
  exit 1
fi
"$clients/install.sh" "${@:2}"
exec python -m "figures.$1"
