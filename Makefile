# Developer commands. `make verify` only checks; `make fix` modifies files.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help verify fix test tools dashboard docs run bench sim mutants oracle differential sanitize

CARGO ?= cargo
PORT ?= 7000
SEEDS ?= 20
FROM ?= 1
FAMILY ?=
SERVER ?= Redis7
PROFILE ?=

help: ## Show this list
	@sed -n 's/^\([a-z]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

verify: ## Check formatting, lints, documentation, scripts and (with cargo-deny) dependencies
	$(CARGO) fmt --all -- --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings --cfg tokio_unstable' $(CARGO) doc --workspace --no-deps --document-private-items --locked --quiet
	.ci/check-docs
	.ci/manual
	.ci/check-dependencies

fix: ## Apply clippy's suggestions and format the code
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

test: tools dashboard ## Install the test dependencies and run all tests
	$(CARGO) test --workspace --locked

sanitize: ## Run the engine and scripting unit tests under AddressSanitizer (nightly)
	RUSTFLAGS='-Zsanitizer=address --cfg tokio_unstable' $(CARGO) +nightly test -p quoris-engine -p quoris-script --lib --target x86_64-unknown-linux-gnu --target-dir target/sanitize

tools: ## Install the test dependencies: reference servers, Python and Node.js clients
	.ci/tools

dashboard: ## Build the web dashboard (requires npm)
	.ci/dashboard

docs: ## Build the manual as a site in target/manual
	.ci/manual

run: dashboard ## Run a local cluster of three shards with three nodes each on ports 7000 to 7008
	$(CARGO) build --profile quick --locked -p quoris-server -p quoris-cluster-cli
	exec target/quick/cluster-cli demo --port $(PORT)

oracle: tools ## Test the engine against real servers with random commands; SEEDS=200 FROM=7 FAMILY=sets SERVER=Redis8
	SEEDS=$(SEEDS) FROM=$(FROM) SERVER=$(SERVER) $(CARGO) test --profile sim --locked -p quoris-engine --test oracle -- $(FAMILY)

differential: tools ## Run multi-connection differential tests against redis-server; SEEDS=200 FROM=7
	SEEDS=$(SEEDS) FROM=$(FROM) $(CARGO) test --locked -p quoris-tests --test differential

bench: tools ## Benchmark against redis-server; BENCH='single --quick' runs a subset
	$(CARGO) build --release --locked -p quoris-server -p quoris-cluster-cli
	QUORIS_BIN_DIR=target/release $(CARGO) bench --profile quick --locked -p quoris-tests --bench compare -- $(BENCH)

sim: ## Run the deterministic cluster simulation; SEEDS=100 (count) FROM=7 (first seed) PROFILE=name (fault profile)
	$(CARGO) run --profile sim --locked -p quoris-simulation --bin simulate -- --seeds $(SEEDS) --from $(FROM) $(PROFILE:%=--profile %)

mutants: ## Mutation testing: check that the simulation detects each injected bug; MUTANTS=name selects some
	$(CARGO) run --profile sim --locked -p quoris-simulation --bin mutants -- $(MUTANTS)
