#!/usr/bin/env bash
# Runs the scripts beside this one, or those that are named: all.sh [kill drain ...]. One line of JSON for each; exit
# status 0 if all hold.
set -euo pipefail

here=$(dirname "$0")
names=("$@")
if ((! $#)); then
  for script in "$here"/*.sh; do
    name=$(basename "$script" .sh)
    [[ $name == all || $name == lib ]] || names+=("$name")
  done
fi
trap 'exit 130' INT TERM
status=0
for name in "${names[@]}"; do
  "$here/$name.sh" || status=1
  [[ $name != driver || -n ${KILL:-} ]] || KILL=1 "$here/$name.sh" || status=1
done
exit "$status"
