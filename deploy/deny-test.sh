#!/usr/bin/env bash
# Tests deny.sh. Its PATH holds mocks of git, cargo and micromamba, so it installs nothing and uses no network.
set -euo pipefail
script=$(realpath "$(dirname "$0")/deny.sh")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin"
for tool in bash cp dirname env flock mkdir realpath rm timeout; do
  ln -s "$(command -v "$tool")" "$work/bin"
done

# Each mock records its call, and exits with the status in the variable of its name.
cat >"$work/mock" <<'MOCK'
#!/usr/bin/env bash
name=${0##*/}
if [[ $1 == --version ]]; then
  echo "cargo-deny ${reported:-0.19.0}"
  exit
fi
echo "$name $*" >>"$work/calls"
status=${name//-/_}
((${!status:-0} == 0)) || exit "${!status}"
while (($#)); do
  if [[ $1 == --prefix || $1 == --root ]]; then
    mkdir -p "$2/bin" && cp "$0" "$2/bin/cargo-deny"
  fi
  shift
done
MOCK
chmod +x "$work/mock"
for tool in git cargo micromamba; do
  cp "$work/mock" "$work/bin/$tool"
done

# expect STATUS "ARGUMENTS" [CALL...]: deny.sh exits with STATUS after exactly these calls.
expect() {
  local wanted=$1 arguments status=0
  read -ra arguments <<<"$2"
  shift 2
  : >"$work/calls"
  env PATH="$work/bin" work="$work" "$script" "$work/cache" "${arguments[@]}" 2>"$work/stderr" || status=$?
  if [[ $status != "$wanted" || $(<"$work/calls") != "$(printf '%s\n' "$@")" ]]; then
    echo "deny-test.sh:${BASH_LINENO[0]}: exit status $status (expected $wanted), after these calls and messages:" >&2
    cat "$work/calls" "$work/stderr" >&2
    exit 1
  fi
}

prefix=$(realpath "$work")/cache/cargo-deny-0.19.0
conda="micromamba create --quiet --yes --prefix $prefix --override-channels -c conda-forge cargo-deny==0.19.0"
compile="cargo install --locked --version 0.19.0 --root $prefix cargo-deny"
probe="git ls-remote https://github.com/RustSec/advisory-db HEAD"
verify="cargo-deny --locked --workspace check licenses sources bans"
audit="cargo-deny --locked --workspace check advisories"

expect 64 ""
expect 64 "verify --if-reachable"
expect 64 "audit --other"

micromamba=3 expect 3 verify "$conda"
expect 0 verify "$conda" "$verify"
expect 0 verify "$verify"
cargo_deny=2 expect 2 verify "$verify"
reported=0.1.0 expect 1 verify "$conda"

expect 0 audit "$probe" "$audit"
cargo_deny=1 expect 1 "audit --if-reachable" "$probe" "$audit"
git=128 expect 1 audit "$probe"
git=128 expect 0 "audit --if-reachable" "$probe"
grep -q "NOT checked" "$work/stderr"

rm -r "$work/bin/micromamba" "$work/cache"
expect 0 verify "$compile" "$verify"
