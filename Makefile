# Builds, tests and checks of this repository. `make` alone lists the targets.

# RocksDB takes twenty minutes to compile on two cores. It is compiled through ccache if that is installed. The cache and
# cargo's target directory are outside the repository, so all profiles and clones of a machine share one compilation.
CACHE := $(HOME)/.cache/cribwork
# Looked up for each recipe, because `setup` may install it.
CCACHE = $(shell command -v ccache >/dev/null && echo ccache)
export CC = $(strip $(CCACHE) gcc)
export CXX = $(strip $(CCACHE) g++)
# Without -g0, jemalloc is compiled with full debug information in every profile.
export CFLAGS ?= -g0
# Saving incremental state slows a first build. CARGO_INCREMENTAL=1 makes the builds after an edit faster.
export CARGO_PROFILE_DEV_INCREMENTAL ?= false
export CCACHE_DIR ?= $(CACHE)/ccache
export CCACHE_MAXSIZE ?= 5G
export PATH := $(HOME)/.cargo/bin:$(PATH)
export RUSTC_WORKSPACE_WRAPPER := $(CURDIR)/deploy/rustc-wrapper.sh

ROCKSDB_VERSION := $(shell sed -n '/^name = "librocksdb-sys"$$/{n;s/^version = ".*+\(.*\)"$$/\1/p;}' Cargo.lock)
INSTALL_CONDA_ROCKSDB := deploy/conda-rocksdb.sh $(CACHE)/rocksdb $(ROCKSDB_VERSION)

# `make demo RELEASE=1` runs the release build.
RELEASE :=

# Goals whose binaries stay on this machine share the RocksDB that is quickest to get (decision 0054). Measurements need
# an optimised one.
MEASURING_GOALS := ab ab-baseline overload
DEVELOPMENT_GOALS := $(MEASURING_GOALS) checkers demo fix fuzz mutants sim test test-benches test-build test-sim unit verify
ifeq ($(ROCKSDB)$(RELEASE)$(filter-out $(DEVELOPMENT_GOALS),$(or $(MAKECMDGOALS),help)),)
WITHOUT_CONDA := $(if $(filter $(MEASURING_GOALS),$(MAKECMDGOALS)),bundled,unity)
export ROCKSDB := $(shell command -v micromamba >/dev/null && $(INSTALL_CONDA_ROCKSDB) && echo conda || echo $(WITHOUT_CONDA))
endif

# ROCKSDB=conda links conda-forge's build of the same RocksDB version instead, and compiles none of it. Such a binary
# needs the library in the cache directory, so it is for development and CI, never for a release.
# ROCKSDB=unity compiles the bundled sources in a few minutes, mostly without optimisation.
ROCKSDB ?= bundled
ifeq ($(ROCKSDB),conda)
export CARGO_TARGET_DIR ?= $(CACHE)/target-conda
export ROCKSDB_LIB_DIR := $(CACHE)/rocksdb/lib
export RUSTDOCFLAGS := -C link-arg=-Wl,-rpath,$(ROCKSDB_LIB_DIR)
# RUSTFLAGS replaces the flags of .cargo/config.toml, so it repeats them.
export RUSTFLAGS := --cfg tokio_unstable $(RUSTDOCFLAGS)
else ifeq ($(ROCKSDB),unity)
export CARGO_TARGET_DIR ?= $(CACHE)/target-unity
export ROCKSDB_LIB_DIR := $(CACHE)/rocksdb-unity-$(ROCKSDB_VERSION)
export ROCKSDB_STATIC := 1
else ifeq ($(ROCKSDB),bundled)
export CARGO_TARGET_DIR ?= $(CACHE)/target
else
$(error ROCKSDB is '$(ROCKSDB)': use bundled, conda or unity)
endif

# Goes before a nested make whose binary is packaged: that has the bundled RocksDB and the console, whatever ROCKSDB is.
FOR_RELEASE := env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC \
	$(if $(filter-out bundled,$(ROCKSDB)),-u CARGO_TARGET_DIR -u RUSTFLAGS) CRIBWORK_REQUIRE_CONSOLE=1

# Arguments for the program that a target runs: make demo ARGS="--nodes 5 --duration 30s"
ARGS ?=

.DEFAULT_GOAL := help
.PHONY: help setup build quick demo dist dist-release test unit test-build test-sim test-benches test-peers clients upgrade chaos verify audit lint fix bench ab ab-baseline ab-build overload peers sim mutants checkers nightly fuzz figures

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

setup: ## check for what the build needs; as root on Debian or Ubuntu, install what is missing
	@deploy/setup.sh
	$(if $(filter conda,$(ROCKSDB)),@$(INSTALL_CONDA_ROCKSDB))
	$(if $(filter unity,$(ROCKSDB)),@deploy/unity-rocksdb.sh $(ROCKSDB_LIB_DIR))

build: setup ## build the cribwork binary (release; PGO=1 builds twice, and the second time with a profile)
ifeq ($(PGO),1)
	@deploy/setup.sh pgo
	deploy/pgo.sh
else
	cargo build --release $(LOCKED) -p cribwork-cli
endif
	@echo "built $(CARGO_TARGET_DIR)/release/cribwork"

quick: setup
	cargo build --profile quick -p cribwork-cli
	@echo "built $(CARGO_TARGET_DIR)/quick/cribwork" >&2
	@echo "This is a quick build, and slower than a release build. For that, run 'make build' or 'make demo RELEASE=1'." >&2

demo: $(if $(RELEASE),build,quick) ## a cluster in one process that moves money and checks every cent (ARGS="--stay" RELEASE=1)
	$(CARGO_TARGET_DIR)/$(if $(RELEASE),release,quick)/cribwork demo $(ARGS)

dist: ## write a tarball, a .deb and their checksums to dist/ (PGO=0 builds only once; BIN=path packages that binary; docs/install.md)
	@deploy/setup.sh dist
ifdef BIN
	deploy/dist.sh "$(BIN)" dist
else
	$(FOR_RELEASE) $(MAKE) --no-print-directory dist-release ROCKSDB=bundled PGO=$(or $(PGO),1)
endif

dist-release: LOCKED := --locked
dist-release: build
	deploy/dist.sh $(CARGO_TARGET_DIR)/release/cribwork dist

# The xtask of the test build. `cargo run -p` would choose other features, and compile it again.
XTASK = CARGO_MANIFEST_DIR="$(CURDIR)/crates/xtask" "$(CARGO_TARGET_DIR)/debug/xtask"

test: test-build ## the Rust tests: units, real processes and the examples (ARGS="e2e::bank")
	@$(XTASK) test $(ARGS)

# Naming a test makes cargo choose the features of the test build for xtask.
unit: setup ## build and run only the tests of one crate (CRATE=mvcc ARGS="one_shot")
	$(if $(CRATE),,$(error name a directory of crates/, as in: make unit CRATE=mvcc))
	@cargo build --quiet --locked --workspace --bin xtask --test repository
	@$(XTASK) unit $(CRATE) $(ARGS)

# All tests share one build. Cargo unifies the features of what it builds together, so these debug binaries contain the
# mutants, which are inactive unless CRIBWORK_MUTANT names one. TARGETS selects further targets, with cargo's flags.
# rustc is faster with huge pages. Nodes also read MALLOC_CONF, so it is not exported.
test-build: setup
	MALLOC_CONF=thp:always,metadata_thp:always \
		cargo build --locked --workspace --tests --examples $(addprefix --bin ,cribwork xtask raw bank embedded ledger)
	$(if $(TARGETS),cargo build --locked --workspace $(TARGETS))

test-sim: test-build ## test the simulator: a few seeds of each kind, and its checkers (ARGS="whole_cluster")
	@$(XTASK) test-sim $(ARGS)

test-benches: test-build ## test the programs in benches/
	@$(XTASK) test-benches

# Not a part of `test`, because they need Go, Java and Python. BIN=path tests that binary and builds none.
clients: $(if $(BIN),,build) ## test clients, applications, the console, monitoring and packages (ARGS="juicefs java" BIN=path)
	tests/clients/run.sh $(or $(BIN),$(CARGO_TARGET_DIR)/release/cribwork) $(ARGS)

# Not a part of `test`, because the first run builds every released commit. BIN=path tests that binary.
upgrade: $(if $(BIN),,build) ## compatibility checks and a rolling upgrade from each released commit (BIN=path; docs/contributing/upgrade-tests.md)
	tests/upgrade/run.sh gate $(or $(BIN),$(CARGO_TARGET_DIR)/release/cribwork) $(ARGS)

sim: setup ## simulated clusters with faults, by seed (ARGS="--seeds 1..101 --jobs 2")
	cargo run --profile sim -p cribwork-sim -- run $(or $(ARGS),--seeds 1..21 --jobs 2)

mutants: test-build ## check that each mutant fails its test (ARGS="lost-vote"; docs/contributing/mutants.md)
	$(XTASK) mutants $(ARGS)

checkers: setup ## check that each of the simulator's checkers finds its mutant on fresh seeds
	cargo run --profile sim -p cribwork-sim -- checkers $(or $(ARGS),--jobs 2)

nightly: setup ## thousands of seeds, every mutant, the released Rust APIs, the long feed, etcd, backup, network and package tests and the audit: hours; exit code 2 if anything is wrong (ARGS="--jobs 8")
	cargo run --profile sim -p cribwork-sim -- nightly $(ARGS)
	PROPTEST_RNG_SEED=$(shell date +%s) $(MAKE) --no-print-directory test ARGS=
	tests/upgrade/run.sh api
	FEED_SECONDS=300 RESTORES=20 $(MAKE) --no-print-directory clients ARGS=feed/test_bank.py
	NIGHTLY=1 $(MAKE) --no-print-directory clients lint ARGS="etcd backup docs gateway guides network soak"
	$(FOR_RELEASE) NIGHTLY=1 $(MAKE) --no-print-directory clients ARGS=packages ROCKSDB=bundled
	$(MAKE) --no-print-directory audit ARGS=--if-reachable

chaos: setup ## faults on real processes under load, as root (ARGS="--duration 3m" or "sick" BIN=path; docs/contributing/chaos.md)
	@deploy/setup.sh chaos
	$(if $(BIN),,cargo build --release -p cribwork-cli)
	cargo build --release -p cribwork-chaos
	$(CARGO_TARGET_DIR)/release/cribwork-chaos $(ARGS) $(if $(BIN),--binary "$(BIN)")

figures: build ## measure the figures of docs/performance.md, some hours (ARGS="kill drain"; tests/clients/figures)
	cargo build --release -p cribwork-checker --example second_opinion
	cargo build --release -p cribwork-examples --bin latency
	tests/clients/figures/run.sh $(ARGS)

# Runs the tests in the `fuzz` modules for longer.
fuzz: test-build ## fuzz every decoder (ARGS="--duration 10m --target frames --jobs 2")
	$(XTASK) fuzz $(ARGS)

verify: setup ## read-only checks: format, dependencies, lints, layering, tidiness, documentation, TypeScript
	cargo fmt --all --check
	cd crates/console/ui && npm ci --include=dev --ignore-scripts --no-audit --no-fund && npm run check
	deploy/deny-test.sh
	deploy/deny.sh $(CACHE) verify
	cargo clippy --locked --workspace --all-targets -- -D warnings
	@# That leaves out the targets with `test = false`.
	cargo clippy --locked --workspace --profile test --lib --bins --test '*' -- -D warnings
	cargo run --locked --quiet -p cribwork-xtask -- layering
	cargo run --locked --quiet -p cribwork-xtask -- seeded
	cargo run --locked --quiet -p cribwork-xtask -- additions
	cargo run --locked --quiet -p cribwork-xtask -- tidy
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps --workspace

# Not a part of `verify`, because it needs the network, and its result changes without a commit.
audit: ## check the dependencies against RustSec's advisories, which it fetches from GitHub
	deploy/deny.sh $(CACHE) audit $(ARGS)

lint: ## read-only checks of the shell, Python, Go and Java code in clients, tests/clients, tests/upgrade, deploy, examples and benches/peers
	tests/clients/lint.sh

fix: setup ## apply rustfmt and clippy's automatic fixes
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

bench: setup ## criterion benchmarks, then one table
	cargo bench -p cribwork-benches $(ARGS)
	@cargo run --quiet -p cribwork-xtask -- bench-table

CASE ?= transfer
AB := $(CARGO_TARGET_DIR)/release/ab
AB_BASELINE ?= $(CARGO_TARGET_DIR)/ab-baseline

ab-build: setup
	cargo build --profile bench -p cribwork-benches --bin ab

ab-baseline: ab-build ## save this tree's build as the baseline of `make ab`
	cp $(AB) $(AB_BASELINE)

ab: ab-build ## compare this tree's speed and work with the baseline (CASE="get put,ranges=1000"; benches/README.md)
	$(AB) compare $(AB_BASELINE) $(CASE)

overload: $(if $(BIN),setup,build) ## flood three nodes with callers, and report their goodput (ARGS="large-puts logins" BIN=path; benches/README.md)
	cargo build --profile bench -p cribwork-benches --bin overload
	$(CARGO_TARGET_DIR)/release/overload --binary "$(or $(BIN),$(CARGO_TARGET_DIR)/release/cribwork)" $(ARGS)

# `run` and `bank` are scripts that take their cases from CASES. BIN=path measures that binary, and compiles no Rust.
peers: export CRIBWORK := $(or $(abspath $(BIN)),$(CRIBWORK),$(CARGO_TARGET_DIR)/release/cribwork)
peers: $(if $(BIN),,build) ## compare with etcd, PostgreSQL, Dragonboat and TiKV, up to an hour (ARGS="goals" BIN=path TIKV_BIN=dir; benches/README.md)
	$(if $(BIN),,cargo build --release -p cribwork-peers)
	set -e; for script in $(filter run bank,$(ARGS)); do benches/peers/$$script.sh; done
	$(if $(ARGS),$(if $(filter-out run bank,$(ARGS)),benches/peers/compare.sh $(filter-out run bank,$(ARGS))),benches/peers/compare.sh)

test-peers:
	benches/peers/test.sh
