# shellcheck shell=bash
# Sourced by the scripts that use what install.sh installs: sets the paths and puts the installed tools on PATH.

clients=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
default_suites=(rust go juicefs ycsb java python prefix tikv_api docs data backup feed tls etcd console monitoring packages
  gateway)
# The other suites are long or need an idle machine, so they run only if they are named.
# shellcheck disable=SC2034 # run.sh and install.sh use it.
all_suites=("${default_suites[@]}" guides network soak)
export CLIENTS_CACHE=${CLIENTS_CACHE:-$HOME/.cache/cribwork/client-tests}
export PATH=$CLIENTS_CACHE/venv/bin:$CLIENTS_CACHE/go/bin:$CLIENTS_CACHE/java/bin:$CLIENTS_CACHE/shellcheck/bin:$PATH
PATH=$CLIENTS_CACHE/openssl/bin:$CLIENTS_CACHE/kubernetes/bin:$CLIENTS_CACHE/helm/bin:$CLIENTS_CACHE/actionlint/bin:$PATH
PATH=$CLIENTS_CACHE/age/bin:$CLIENTS_CACHE/zstd/bin:$CLIENTS_CACHE/node/bin:$PATH
export PYTHONPATH=$clients:${clients%/tests/clients}/clients/python/src PYTHONDONTWRITEBYTECODE=1
# Ruff's cache does not notice a new directory, which can change the order of imports in an unchanged file.
export RUFF_NO_CACHE=true MYPY_CACHE_DIR=$CLIENTS_CACHE/mypy

# gRPC's C library sends even loopback connections through a configured proxy, which the clients of other projects
# allow. run.sh removes this exception for Cribwork's own.
export no_proxy=127.0.0.1${no_proxy:+,$no_proxy}

# As in go/run.sh, so that all Go builds share compiled packages and need no C compiler.
export CGO_ENABLED=0
