# Developer commands. `make verify` only checks; `make fix` modifies files.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help verify fix build-tests test test-all test-extended test-clients test-long test-deploy dist test-dist tools proto dashboard docs run bench instructions sim mutants coverage oracle differential operator sanitize fuzz soak

CARGO ?= cargo
PORT ?= 7400
SEEDS ?= 20
FROM ?= 1
STEPS ?= 48
FAMILY ?=
SERVER ?=
REQUIRE_CONTAINERS ?=
PROFILE ?=
TESTS ?=
TARGET ?=
SECONDS ?= 60
MINUTES ?= 60
ARGS ?=
ARTIFACTS ?=
BUILD ?= release
SIM_BUILD ?= sim
# The programs under test.
BIN_DIR = $(or $(QUORIS_BIN_DIR),target/debug)

# The reference servers and the test runner, from `make tools`.
export PATH := $(CURDIR)/target/tools/bin:$(PATH)

# Property tests get the same inputs in every run, except in `make soak`.
export PROPTEST_RNG_SEED ?= 1

help: ## Show this list
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 15

verify: tools ## Check formatting, lints, documentation, scripts and dependencies
	$(CARGO) fmt --all -- --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings --cfg tokio_unstable' $(CARGO) doc --workspace --no-deps --document-private-items --locked --quiet
	.ci/lint
	.ci/dashboard check
	.ci/check-docs
	.ci/check-proto
	.ci/manual
	.ci/check-dependencies

fix: ## Apply clippy's suggestions and format the code
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# With --workspace and --examples, Cargo enables the same features of every dependency as for the
# tests, so these two builds share all their work.
BUILD_PROGRAMS = $(CARGO) build --workspace --locked --examples --bin quoris-node --bin cluster-cli

build-tests: ## Build the programs and all tests
	$(CARGO) build --workspace --locked --tests

test: ## Run the quick tests; TESTS=name runs the tests of any tier whose names contain that text
	@.ci/test $(if $(TESTS),any $(TESTS),quick)

test-extended: tools ## Run the slow tests, the comparisons with Redis, the end-to-end tests and the doctests
	@.ci/test extended $(TESTS)

test-clients: tools ## Test client libraries, the examples, the manual and the dashboard in a browser
	@.ci/test clients $(TESTS)

test-long: tools ## Run the tests that fill whole nodes or take too long for CI
	@.ci/test long $(TESTS)

# The scripts exit with 77 if Docker or Kubernetes does not start. Any other failure stops the loop,
# and so does that one with REQUIRE_CONTAINERS=1.
test-deploy: tools ## Test the package scripts, the container image, the Compose files and the Helm chart (requires root)
	$(if $(QUORIS_BIN_DIR),,$(BUILD_PROGRAMS) --quiet)
	deploy/check.sh
	for script in deploy/test-package.sh deploy/test.sh deploy/test-chart.sh; do \
	    QUORIS_BIN_DIR=$(BIN_DIR) $$script || { [ $$? = 77 ] && [ -z "$(REQUIRE_CONTAINERS)" ] || exit 1; echo "SKIPPED $$script"; }; \
	done

test-all: test test-extended test-clients test-long test-deploy ## Run all tests

dist: ## Build the release artifacts in target/dist; ARTIFACTS='archive deb chart image' selects some
	deploy/dist.sh $(ARTIFACTS)

test-dist: ## Test the archive from `make dist` as an unprivileged user in a minimal root file system
	deploy/test-archive.sh

soak: tools ## Run fresh seeds and fuzzing for MINUTES=60, and the mutants, sanitizers and upgrade test
	.ci/soak $(MINUTES)

# RUSTC_BOOTSTRAP enables -Zsanitizer on the stable toolchain.
sanitize: ## Run the engine and scripting unit tests under AddressSanitizer
	RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Zsanitizer=address --cfg tokio_unstable' $(CARGO) test --locked -p quoris-engine -p quoris-script --lib --target "$$(rustc --print host-tuple)" --target-dir target/sanitize

fuzz: ## Run the fuzz targets under libFuzzer and AddressSanitizer; TARGET=name SECONDS=60 (per target)
	tests/fuzz/run $(SECONDS) $(TARGET)

tools: ## Install the test dependencies: test runner, reference servers, linters, Python and Node.js clients
	.ci/tools

proto: ## Regenerate the Rust code of the cluster bus from proto/proto
	$(CARGO) run --locked -p quoris-proto --features generate --bin generate
	sha256sum proto/proto/*.proto proto/src/generated/*.rs | LC_ALL=C sort -k 2 >proto/src/generated/SHA256SUMS

dashboard: ## Regenerate the dashboard's bundle from node/ops/dashboard/src (requires npm)
	.ci/dashboard

docs: ## Build the manual as a site in target/manual
	.ci/manual

run: ## Run a local cluster of three shards with three nodes each on ports 7400 to 7408
	$(BUILD_PROGRAMS)
	exec target/debug/cluster-cli demo --port $(PORT)

ORACLE = $(CARGO) test --workspace --locked --test integration -- oracle::$(FAMILY)
oracle: tools ## Test the engine against real servers with random commands; SEEDS=200 FROM=7 FAMILY=sets SERVER=Redis8
	@$(ORACLE) --list | grep ': test$$' >/dev/null || { echo "FAMILY=$(FAMILY) selects no test" >&2; exit 2; }
	SEEDS=$(SEEDS) FROM=$(FROM) SERVER=$(SERVER) $(ORACLE)

differential: tools ## Run multi-connection differential tests against redis-server; SEEDS=200 FROM=7
	SEEDS=$(SEEDS) FROM=$(FROM) QUORIS_BIN_DIR=$(BIN_DIR) $(CARGO) test --workspace --locked --test integration -- differential::

# The test holds a socket for each port that it has reserved.
operator: tools ## Run random cluster-cli operations and faults on real processes; SEEDS=50 FROM=7 STEPS=48
	ulimit -n "$$(ulimit -Hn)"; SEEDS=$(SEEDS) FROM=$(FROM) STEPS=$(STEPS) QUORIS_BIN_DIR=$(BIN_DIR) \
	    $(CARGO) test --workspace --locked --test integration -- operator::cluster_recovers --nocapture

bench: tools ## Benchmark against Redis and Valkey; BENCH='throughput --quick' runs a subset
	$(if $(QUORIS_BIN_DIR),,deploy/optimize.sh)
	QUORIS_BIN_DIR=$(or $(QUORIS_BIN_DIR),target/pgo/bin) $(CARGO) bench --profile quick --locked -p quoris-tests --bench compare -- $(BENCH)

instructions: tools ## Check the instructions per request against their budgets (requires valgrind); BUILD=debug
	$(if $(filter debug,$(BUILD)),$(BUILD_PROGRAMS) --quiet,$(CARGO) build --release --locked -p quoris-server -p quoris-cluster-cli)
	.ci/instructions $(BUILD)

sim: ## Run the deterministic cluster simulation; SEEDS=100 (count) FROM=7 (first seed) PROFILE=name ARGS=--help
	$(CARGO) run --profile $(SIM_BUILD) --locked -p quoris-simulation --bin simulate -- --seeds $(SEEDS) --from $(FROM) $(PROFILE:%=--profile %) $(ARGS)

coverage: ## Measure the line coverage of bus, consensus, shard and cluster under the simulation; SEEDS=200
	simulation/coverage --seeds $(SEEDS) --from $(FROM)

# The environment of `cargo run` would make the nested build recompile ring and its dependents.
mutants: ## Mutation testing: check that the simulation detects each injected bug; MUTANTS=name selects some
	$(BUILD_PROGRAMS) --bin mutants
	target/debug/mutants $(MUTANTS)
