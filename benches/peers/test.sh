#!/usr/bin/env bash
# Tests the relay, and the parts of the comparison that need no server.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/clients/env.sh
. "$here/../../tests/clients/env.sh"

"$clients/install.sh" go
go -C "$here/relay" test -vet=off ./...
PYTHONPATH=$here:$PYTHONPATH python -m pytest --quiet -p no:cacheprovider "$here/compare"
