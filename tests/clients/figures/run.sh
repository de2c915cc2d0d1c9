#!/usr/bin/env bash
# Measures the named figures, or all (see README.md).
#   run.sh [FIGURE...]
set -euo pipefail
# shellcheck source=tests/clients/env.sh
. "$(dirname "$0")/../env.sh"

export CRIBWORK=${BIN:-${CRIBWORK:-${CARGO_TARGET_DIR:-$clients/../../target}/release/cribwork}}
if [[ ! -x $CRIBWORK ]]; then
  echo "figures: no $CRIBWORK; run \`make figures\`, or set BIN" >&2
  exit 1
fi
"$clients/install.sh" >&2
exec python -m figures "$@"
