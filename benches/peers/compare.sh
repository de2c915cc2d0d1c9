#!/usr/bin/env bash
# Measures Cribwork and its peers side by side, and prints one table (see ../README.md).
#   compare.sh [--runs N] [--duration SECONDS] [GROUP | CASE]...
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/clients/env.sh
. "$here/../../tests/clients/env.sh"

"$clients/install.sh" go
PYTHONPATH=$here:$PYTHONPATH exec python -m compare "$@"
