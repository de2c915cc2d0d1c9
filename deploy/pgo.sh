#!/usr/bin/env bash
# Builds a release binary with profile-guided optimisation, for `make dist` and `make build PGO=1` (docs/decisions/0108).
# It compiles an instrumented binary, trains that, and compiles again. The result is release/cribwork in CARGO_TARGET_DIR.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
readonly target host llvm profiles=$target/profiles built=$target/$host/release/cribwork

# Prints an llvm-profdata of rustc's LLVM version. Other versions write profiles that it may not read.
find_profdata() {
  local program
  for program in "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" "$target/llvm-$llvm/bin/llvm-profdata" \
    "llvm-profdata-$llvm" llvm-profdata; do
    if [[ $("$program" --version 2>/dev/null) == *"LLVM version $llvm."* ]]; then
      echo "$program"
      return
    fi
  done
  return 1
}

install_profdata() {
  if command -v rustup >/dev/null && rustup component add llvm-tools >&2; then return; fi
  command -v micromamba >/dev/null &&
    micromamba create --quiet --yes --prefix "$target/llvm-$llvm" --override-channels -c conda-forge "llvm-tools=$llvm" >&2
}

# build FLAG: compiles with one more flag of rustc. Naming the target keeps the flag from build scripts. The flag is
# passed in cargo's encoded form, so that its path may have spaces.
build() {
  local flags
  # The variable replaces the flags of .cargo/config.toml, so it repeats them.
  read -ra flags <<<"${RUSTFLAGS:---cfg tokio_unstable}"
  CARGO_ENCODED_RUSTFLAGS=$(printf '%s\x1f' "${flags[@]}")$1 \
    cargo build --release --locked --target "$host" -p cribwork-cli
}

# The tools are checked first, because the first build takes long.
if ! profdata=$(find_profdata || { install_profdata && find_profdata; }); then
  echo "pgo: missing: llvm-profdata of LLVM $llvm; install it with 'rustup component add llvm-tools'" >&2
  exit 1
fi

build "-Cprofile-generate=$profiles"
rm -rf "$profiles"
mkdir -p "$profiles"
# With %m, all processes add their counts to one file.
(cd tests/clients && LLVM_PROFILE_FILE=$profiles/%m.profraw CLIENTS_CACHE=$profiles python3 -B -m packages.training "$built")
"$profdata" merge --output "$profiles/cribwork.profdata" "$profiles"/*.profraw
build "-Cprofile-use=$profiles/cribwork.profdata"
install -D "$built" "$target/release/cribwork"
