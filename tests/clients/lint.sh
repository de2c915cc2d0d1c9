#!/usr/bin/env bash
# Lints the shell, Python, Go and Java code of the client tests, the upgrade tests, the examples and the peer comparison,
# and the clients in clients/. Changes nothing in the repository.
set -euo pipefail
# shellcheck source=tests/clients/env.sh
. "$(dirname "$0")/env.sh"

# Installing the Java suite compiles it with -Xlint:all -Werror.
"$clients/install.sh" lint java

cd "$clients/../.."
# python/check.sh is older than this check.
mapfile -t scripts < <(find clients tests/{clients,upgrade} benches/peers -name '*.sh' -not -path '*/python/check.sh')
shellcheck --external-sources "${scripts[@]}" .ci/run \
  deploy/{conda-rocksdb,deny-test,deny,dist,pgo,rustc-wrapper,unity-rocksdb}.sh \
  deploy/debian/{postinst,prerm,postrm} examples/run.sh

cd "$clients"
ruff check --quiet . ../upgrade ../../benches/peers ../../clients/python
ruff check --quiet --config pyproject.toml ../../examples ../../deploy
ruff format --quiet --diff . ../upgrade ../../benches/peers ../../clients/python
ruff format --quiet --diff --config pyproject.toml ../../{examples,examples/shop,deploy}/*.py
mypy
# Its modules have names that the tests use too.
MYPYPATH=../../examples/shop mypy ../../examples/shop/{main,test_shop}.py

# require_formatted DIRECTORY
require_formatted() {
  local unformatted
  unformatted=$(gofmt -l "$1")
  if [[ -n $unformatted ]]; then
    echo "lint: run gofmt on $unformatted" >&2
    exit 1
  fi
}

for module in */go.mod {etcd,gateway}/*/go.mod ../../clients/go/go.mod ../../benches/peers/{dragonboat,etcd,relay}/go.mod; do
  # Vetting etcd/storage compiles k8s.io/apiserver, which takes minutes, so only `make nightly` does it.
  [[ $module == etcd/storage/go.mod && -z ${NIGHTLY:-} ]] || go -C "${module%/*}" vet ./...
  require_formatted "${module%/*}"
done
go -C go vet -modfile v207.mod -tags v207 ./...

# These programs have no module, because they are built in that of each version of the client.
for program in "$clients"/../upgrade/{names_go.go,programs/*/program.go}; do
  go -C ../../clients/go vet "$program"
done
require_formatted ../upgrade
