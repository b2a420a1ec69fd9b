# `make` alone builds the program that COMMAND names. `make help` lists all targets, each with the
# `##` comment above its rule.

CARGO ?= cargo
DIR ?= tests/cases tests/guarantees tests/experiments
COUNTS ?= quick
ifeq ($(filter quick core full,$(COUNTS)),)
$(error COUNTS is "$(COUNTS)"; expected quick, core or full)
endif
BENCH := $(CARGO) bench --locked --features bench

# Where cargo builds; COMMAND says target/release, wherever that is.
BUILT := $(or $(CARGO_TARGET_DIR),$(CARGO_BUILD_TARGET_DIR),target)/release/indelible
BINARY := target/release/indelible
RELEASE_PROGRAM := INDELIBLE_PROGRAM=$(CURDIR)/$(BINARY)
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
DIST := indelible-$(VERSION)
PREVIOUS_RELEASE = $(shell awk 'END { print $$2 }' tests/released/releases.txt)

.PHONY: build run demo test unit-tests integration-tests doc-tests test-again test-build \
	test-subject seeds cases repeat-cases crowded-cases lint lint-scripts tools \
	quick check licenses soak sim api-schema sabotage bench measure \
	man released dist clean help

## Builds the release binary, target/release/indelible (the default).
build:
	$(CARGO) build --release --locked
	@if ! [ $(BUILT) -ef $(BINARY) ]; then \
		mkdir -p $(dir $(BINARY)) && cp $(BUILT) $(BINARY).new && mv $(BINARY).new $(BINARY); \
	fi

## Runs a three-node cluster in data/team, with chat, polls, locks, the web UI and the API.
run:
	@echo "Building. The first build takes 7 to 13 minutes on two cores; later builds take seconds."
	@$(MAKE) --no-print-directory build
	@exec $(BINARY) local data/team --service all --web --api --commit sled

## Kills nodes and cuts their power under load, and checks that no message is lost.
# Status 69 means that this system cannot run `demo power`, which has then printed the reason.
demo:
	@echo "Building. The first build takes 7 to 13 minutes on two cores; later builds take seconds."
	@$(MAKE) --no-print-directory build
	@$(BINARY) demo kill
	@echo
	@$(BINARY) demo power || { status=$$?; [ $$status -eq 69 ] || exit $$status; }

TEST = MAKEFLAGS= INDELIBLE_COUNTS=$(COUNTS) $(TIER_ENV) $(CARGO) test --locked
OTHER_TESTS = --test '*' --examples
INTEGRATION_TESTS = $(OTHER_TESTS)
# The slow unit tests are marked as ignored, so that `cargo test` omits them. These three need
# gigabytes of memory, and are in no tier.
SKIP_LARGE_TESTS = --skip a_larger_world_that_a_member_leaves \
	--skip the_full_world_keeps_every_law --skip a_duel_of_three_campaigns_keeps_every_law
ALL_UNIT_TESTS = --include-ignored $(SKIP_LARGE_TESTS)
# Overrides the quick tier's count in .cargo/config.toml.
ALL_PROPERTY_CASES = PROPTEST_CASES=256

ifeq ($(COUNTS),full)
TIER_BUILD = build
TIER_ENV = $(RELEASE_PROGRAM) $(ALL_PROPERTY_CASES)
# cargo-nextest prints the duration of each test. Optimization saves the unit tests more time than
# it costs; assertions and overflow checks stay on.
UNIT_TESTS = MAKEFLAGS= INDELIBLE_COUNTS=full $(TIER_ENV) NEXTEST_TEST_THREADS=4 CARGO_INCREMENTAL=0 \
	$(CARGO) $(if $(shell command -v cargo-nextest),nextest run,test) --locked --lib \
	--config profile.dev.package.indelible.opt-level=1
UNIT_TEST_FILTER = -- $(ALL_UNIT_TESTS)
BUILD_TESTS = $(UNIT_TESTS) --no-run && $(TEST) $(OTHER_TESTS) --no-run
else
# The unit tests spend half of their time waiting for timeouts and fsyncs, so with one thread per
# core, a small machine would be half idle.
RUST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 2)))
UNIT_TESTS = RUST_TEST_THREADS=$(RUST_TEST_THREADS) $(TEST) --lib
# One command compiles the library with its unit tests and without them at the same time.
BUILD_TESTS = $(UNIT_TESTS) $(OTHER_TESTS) --no-run
endif

# The core tier complements the quick tier, and reuses its build.
ifeq ($(COUNTS),core)
TIER_BUILD = build
TIER_ENV = $(RELEASE_PROGRAM)
UNIT_TEST_FILTER = -- --ignored $(SKIP_LARGE_TESTS)
INTEGRATION_TESTS = --test system
endif

## Runs the quick tier, like `cargo test`. COUNTS=core runs the rest of CI, and COUNTS=full all tests.
test: $(TIER_BUILD)
	@tests/run target/test-logs $(COUNTS) $(MAKE) --no-print-directory --assume-old=build

## Runs the unit tests and shows their full output (part of `make test`).
unit-tests:
	$(UNIT_TESTS) --no-fail-fast $(UNIT_TEST_FILTER)

## Runs the tests in tests/ and examples/ (part of `make test`).
integration-tests: $(TIER_BUILD)
	$(TEST) $(INTEGRATION_TESTS) --no-fail-fast

## Runs the examples in the documentation (part of `make test`).
doc-tests:
	$(TEST) --doc

## Reruns tests with the settings of `make test`: ARGS='--test system -- backups::'.
test-again: $(if $(filter system,$(ARGS)),$(TIER_BUILD))
	$(TEST) $(ARGS)

SUBJECT_FOLDER = $(firstword $(subst ::, ,$(SUBJECT)))
IN_SRC = $(wildcard src/$(SUBJECT_FOLDER) src/$(SUBJECT_FOLDER).rs)
IN_SYSTEM = $(wildcard tests/system/$(SUBJECT_FOLDER))
## Tests one module or test directory in all tiers, with reduced counts: SUBJECT=node.
# A subject is a module of src, a folder of tests/system, or a path such as node::transfer.
test-subject: $(TIER_BUILD)
	$(if $(and $(SUBJECT),$(IN_SRC)$(IN_SYSTEM)),,$(error SUBJECT is "$(SUBJECT)"; expected a \
		module in src or a directory in tests/system, such as node or backups))
	$(TEST) --no-fail-fast $(if $(IN_SRC),--lib) $(if $(IN_SYSTEM),--test system) \
		-- $(ALL_UNIT_TESTS) $(SUBJECT)$(if $(findstring ::,$(SUBJECT)),,::)

## Builds the tests without running them (part of `make test`).
# `released` takes the program out of the folder in which the tests are built, so it comes first.
test-build: | $(filter released,$(MAKECMDGOALS))
	$(BUILD_TESTS)

## Runs the simulator with many seeds (part of the core and full tiers).
# They keep the normal priority: beside other work, a lower one would leave them no processor time.
# `make soak` runs a million seeds, which begin with these.
seeds: build
	$(BINARY) sim --count 2000
	$(BINARY) sim --wal --count 5000

## Runs the master program on every test case in DIR, as the grader does.
# DIR may also hold the folders tests and solutions.
# Our own cases contain invalid lines on purpose, so their warnings are hidden.
cases: build
	$(BINARY) grade $(DIR)$(if $(filter tests/cases tests/cases/,$(DIR)), --log error)

FOUR_GRADERS = seq 4 | xargs -P 4 -I {} $(BINARY) grade --limit 60s --log error
## Repeats the cases with four masters at once, to find races (part of `make soak`).
repeat-cases: build
	$(FOUR_GRADERS) --times 25 tests/cases tests/guarantees
	export INDELIBLE_COMMIT=sled; $(FOUR_GRADERS) --times 5 tests/experiments
	export INDELIBLE_COMMIT=tail; $(FOUR_GRADERS) --times 5 tests/experiments

## Runs each case twice with 64 masters at once, to find timeouts (part of `make soak`).
crowded-cases: build
	ls tests/cases/*.test tests/guarantees/*.test tests/experiments/*.test | sed p | shuf | \
		xargs -P 64 -n 1 $(BINARY) grade --limit 600s --log error

## Checks all Rust code with rustfmt, clippy and rustdoc.
# --all-targets would skip the benchmarks that run only by name.
lint:
	$(CARGO) fmt --check
	$(CARGO) clippy --locked --lib --bins --tests --examples --bench '*' --all-features -- -D warnings
	$(CARGO) clippy --locked --lib --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --all-features

## Lints JavaScript, Python and shell (needs Node.js 26, shellcheck and python3-venv).
lint-scripts: tools
	tests/lint/run

## Installs the linters and the Python packages for tests under target/.
tools: target/venv/requirements.txt target/node/package.json
target/venv/requirements.txt: tests/lint/requirements.txt
	python3 -m venv $(@D) && $(@D)/bin/pip install --quiet --requirement $< && cp $< $@
target/node/package.json: tests/lint/package.json
	mkdir -p $(@D) && cp $< $@ && cd $(@D) && npm install --loglevel error --engine-strict --ignore-scripts || \
		{ rm -f $(CURDIR)/$@; exit 1; }

## Runs the checks that need neither the release build nor real processes.
quick: lint
	$(TEST) --lib --test tidy --test golden

## Runs all lints, the tests and the cases, and builds the benchmarks.
check: lint lint-scripts test cases
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --document-private-items
	$(BENCH) --no-run

## Checks the licenses and sources of all dependencies (needs cargo-deny).
licenses:
	$(CARGO) deny --locked --all-features check licenses bans sources

## Runs all tests with maximum iterations and a new seed, then the model checker.
# The first line of output has the seed, and `make soak INDELIBLE_SEED=n` repeats a run. Add each
# failure as a regression test. The upgrade tests need the git history.
soak: build released
	@seed=$${INDELIBLE_SEED:-$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}; \
	echo "soak test seed: INDELIBLE_SEED=$$seed"; \
	export INDELIBLE_SOAK=1 INDELIBLE_COUNTS=full INDELIBLE_SEED=$$seed PROPTEST_RNG_SEED=$$seed \
		PROPTEST_CASES=5000; \
	$(CARGO) test --locked --no-fail-fast --lib $(OTHER_TESTS) \
		-- $(ALL_UNIT_TESTS) --skip runner::every_planted_bug_is_found && \
	$(CARGO) test --locked --doc || \
		{ echo "to reproduce this run: make soak INDELIBLE_SEED=$$seed"; exit 1; }
	$(MAKE) --no-print-directory repeat-cases
	$(MAKE) --no-print-directory crowded-cases
	$(BINARY) sim --count 1000000
	$(BINARY) sim --wal --count 1000000
	$(BINARY) sim --explore full
	$(BINARY) sim --explore duel

## Shows one run of the simulator (SEED=7), or runs many seeds (COUNT=10000).
sim: build
	$(BINARY) sim $(if $(SEED),--seed $(SEED)) $(if $(COUNT),--count $(COUNT)) \
		$(if $(NODES),--nodes $(NODES))

## Checks that the simulator or a test catches each planted bug in tests/sabotage.
# PATCHES="007 012" selects bugs by the beginning of their names, and SEEDS=new records new seeds.
sabotage:
	@INDELIBLE_SABOTAGE_BUGS="$(PATCHES)" INDELIBLE_SABOTAGE_SEEDS="$(SEEDS)" $(ALL_PROPERTY_CASES) \
		$(CARGO) test --locked --test tidy -- --ignored --nocapture planted_bugs::runner

## Measures throughput, recovery and learner sync, with criterion.
bench:
	$(CARGO) bench --locked
	@echo "plots: $(or $(CARGO_TARGET_DIR),target)/criterion/report/index.html"

## Runs one long benchmark (NAME=peers). Without NAME, lists the benchmarks.
measure:
	@$(or $(MEASURE_$(NAME)),$(LIST_MEASUREMENTS))
bench-%: ; @$(MAKE) --no-print-directory measure NAME=$*

LIST_MEASUREMENTS = echo "usage: make measure NAME=x, where x is one of:"; \
	awk '/^MEASURE_/ { printf "  %-13s%s\n", substr($$1, 9), text } { text = substr($$0, 2) }' \
	Makefile; test -z "$(NAME)"
BUILD = $(MAKE) --no-print-directory build
# These measurements are system tests, which then run one at a time with their full counts.
measure: COUNTS := full
measure: TIER_ENV := $(RELEASE_PROGRAM)
SYSTEM_BENCH = $(BUILD) && $(TEST) --test system -- --bench --format terse

# Chat messages through the HTTP API, and gateway memory use with 256 streams.
MEASURE_api = $(SYSTEM_BENCH) api::lines::
# Instruction counts against benches/instructions.txt; BASELINE=new updates it (needs valgrind).
MEASURE_check = $(BENCH) --bench instructions -- $(if $(BASELINE),--new,--check)
# Failover time after the leader stops responding, with and without TLS.
MEASURE_failover = $(SYSTEM_BENCH) consensus::failover_pause::
# The cost of a long history: SIZES="10000 100000" messages.
MEASURE_growth = $(BENCH) --bench growth -- $(SIZES)
# 10,000 lock holds for three minutes (INDELIBLE_HOLDS, INDELIBLE_SECONDS). Run it as root.
MEASURE_holds = $(SYSTEM_BENCH) api::many_holds::
# Instructions per operation in each process, for all workloads or PART=put (needs valgrind).
MEASURE_instructions = $(BENCH) --bench instructions -- $(PART)
# `kv` compared with `etcdctl`, and the key routes with the topic routes (needs etcd).
MEASURE_kv = $(SYSTEM_BENCH) api::kv::rates::
# Node memory use when all tables are full, and at restarts with a long log.
MEASURE_memory = $(SYSTEM_BENCH) services::all::memory::
# Throughput and lost locks when nodes with a CPU limit get up to ten times their capacity.
MEASURE_overload = $(SYSTEM_BENCH) consensus::overload::
# Comparison with Debian's etcd-server 3.5, libzookeeper-java and nats-server (1 hour), or PART=tls.
MEASURE_peers = $(BENCH) --bench peers -- $(PART)
# Writes ten times --max-bytes to three nodes while killing nodes: RETAINED_MB=200.
MEASURE_retention = export INDELIBLE_RETAINED_MB=$(or $(RETAINED_MB),50); \
	$(SYSTEM_BENCH) snapshots::retention::
# `lock` compared with `etcdctl lock` (Debian: etcd-server, etcd-client): PART=scenarios or bench.
MEASURE_rivals = $(BUILD) && tests/rivals/etcd $(PART)
# Chat throughput of `all` versus `chat`, 250 browser tabs, and a room with a million messages.
MEASURE_room = $(SYSTEM_BENCH) services::all::the_rate_of_chat && $(SYSTEM_BENCH) web::gateway::
# Write throughput while the nodes scrub their disks: ROUNDS=9.
MEASURE_scrub = $(BENCH) --bench scrub -- $(ROUNDS)
# Follower catch-up and backup over slow and fast links: SIZES="8 400" megabytes.
MEASURE_slow-link = $(BENCH) --bench slow_link -- $(SIZES)
# Writes and recovery with a large state in examples/kv.rs: MB=200.
MEASURE_state = $(BENCH) --bench large_state -- $(MB)
# Appends and reads (INDELIBLE_SECONDS, INDELIBLE_EVENTS), and a Python worker (needs `make tools`).
MEASURE_topics = $(SYSTEM_BENCH) api::topics::
# `replace` with a long history, both idle and under client load: MEGABYTES=300.
MEASURE_transfer = $(BENCH) --bench transfer -- $(MEGABYTES)
# How long clients wait during restarts, reconfigurations and, as root, partitions.
MEASURE_waits = $(SYSTEM_BENCH) --skip services::all:: --skip web::gateway:: --skip api:: \
	--skip snapshots::retention:: --skip consensus::overload:: && \
	$(TEST) --test system -- --test-threads 1 network::hosts::cuts::

## Sends random requests generated from the OpenAPI document (PyPI: schemathesis).
api-schema: build
	@tests/api-schema

SHARE := target/share
## Generates the man pages, shell completions and license file for `cargo deb`.
man: build
	@mkdir -p $(SHARE)
	@$(BINARY) man $(SHARE)/man
	@for shell in bash zsh fish; do $(BINARY) completions $$shell > $(SHARE)/$$shell; done
	@CARGO=$(CARGO) packaging/third-party-licenses > $(SHARE)/LICENSE-THIRD-PARTY
	@echo "manual pages: $(SHARE)/man; completions: $(SHARE)/bash, zsh and fish"

## Builds the previous release from the git history, for the upgrade tests.
# The release is built with today's dependencies, and again when those change.
released: target/released/indelible-$(PREVIOUS_RELEASE)
target/released/indelible-%: Cargo.toml Cargo.lock
	CARGO_INCREMENTAL=0 CARGO=$(CARGO) tests/build-released $* $@

## Creates a tarball of the committed sources and vendored crates, for offline builds.
# With --quiet, cargo would not print the configuration that selects the vendored crates.
dist:
	@mkdir -p target/dist
	@work=$$(mktemp -d) && trap 'rm -rf "$$work"' EXIT && \
	mkdir -p $$work/$(DIST) && \
	git archive HEAD | tar -x -C $$work/$(DIST) && \
	(cd $$work/$(DIST) && $(CARGO) vendor --locked vendor > ../vendored 2> ../log || \
		{ cat ../log; exit 1; }) && \
	test -s $$work/vendored && cat $$work/vendored >> $$work/$(DIST)/.cargo/config.toml && \
	tar -czf target/dist/$(DIST).tar.gz -C $$work $(DIST) && \
	ls -lh target/dist/$(DIST).tar.gz

## Removes all build output. Keeps the stores in data/.
clean:
	$(CARGO) clean

## Lists these targets.
help:
	@awk -F: '/^## / { text = substr($$0, 4) } \
		/^[a-z][a-z-]*:/ && !seen[$$1]++ { printf "%-17s %s\n", $$1, text; text = "" }' Makefile
