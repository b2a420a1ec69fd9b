# What there is to do with this repository. `make` alone builds what COMMAND names.

CARGO ?= cargo
DIR ?= tests/cases
COUNTS ?= quick
ifeq ($(filter quick full,$(COUNTS)),)
$(error COUNTS is "$(COUNTS)"; expected quick or full)
endif
BENCH := $(CARGO) bench --locked --features bench

# Where cargo builds; COMMAND says target/release, wherever that is.
BUILT := $(or $(CARGO_TARGET_DIR),$(CARGO_BUILD_TARGET_DIR),target)/release/indelible
BINARY := target/release/indelible
SKIPPED := $(CURDIR)/target/skipped-tests.txt
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
DIST := indelible-$(VERSION)

.PHONY: build run demo test all-tests test-build seeds cases lint lint-scripts tools quick check \
	licenses soak sim api-schema bench-api bench-room \
	sabotage bench bench-growth bench-transfer bench-waits bench-peers bench-check rivals man \
	released released-all dist clean

build:
	$(CARGO) build --release --locked
	@if ! [ $(BUILT) -ef $(BINARY) ]; then \
		mkdir -p $(dir $(BINARY)) && cp $(BUILT) $(BINARY).new && mv $(BINARY).new $(BINARY); \
	fi

# Chat, polls and locks on three nodes, and their web page. The stores stay in data/team.
run:
	@echo "Building first: several minutes when nothing is built yet, seconds after that."
	@$(MAKE) --no-print-directory build
	@exec $(BINARY) local data/team --service all --web

# Servers are killed while messages flow, and the proof is read from the disks.
demo:
	@echo "Building first: several minutes when nothing is built yet, seconds after that."
	@$(MAKE) --no-print-directory build
	@$(BINARY) demo kill

# Every kind of test, with small counts; COUNTS=full has the counts of continuous integration. The
# system tests run the program of `make`, and in `make soak` a slower one that checks for overflows.
test: build
	@$(MAKE) --no-print-directory --jobs=2 --keep-going --assume-old=build all-tests seeds
	@cat $(SKIPPED)

TEST = MAKEFLAGS= INDELIBLE_PROGRAM=$(CURDIR)/$(BINARY) INDELIBLE_COUNTS=$(COUNTS) \
	$(if $(filter quick,$(COUNTS)),PROPTEST_CASES=32 RUST_TEST_THREADS=4) $(CARGO) test --locked
all-tests: build
	INDELIBLE_SKIPPED=$(SKIPPED) $(TEST) --no-fail-fast

# `released` takes the program out of the folder in which the tests are built, so it comes first.
test-build: | $(filter released released-all,$(MAKECMDGOALS))
	$(TEST) --no-run

# The simulator takes only the time in which the other tests wait.
seeds: build
	nice -n 19 $(BINARY) sim --count $(if $(filter full,$(COUNTS)),20000,1000)
	nice -n 19 $(BINARY) sim --wal --count $(if $(filter full,$(COUNTS)),5000,500)

# Runs every scenario in DIR like the grader. DIR may also hold the folders tests and solutions.
cases: build
	$(BINARY) grade $(DIR)

# Format and lints of everything: library, program, tests and benches; the library alone; rustdoc.
lint:
	$(CARGO) fmt --check
	$(CARGO) clippy --locked --all-targets --all-features -- -D warnings
	$(CARGO) clippy --locked --lib --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --all-features

# The same for JavaScript, Python and shell (Debian: shellcheck, npm, python3-venv).
lint-scripts: tools
	tests/lint/run

# The linters, and the Python packages that some tests need.
tools: target/venv/requirements.txt target/node/package.json
target/venv/requirements.txt: tests/lint/requirements.txt
	python3 -m venv $(@D) && $(@D)/bin/pip install --quiet --requirement $< && cp $< $@
target/node/package.json: tests/lint/package.json
	mkdir -p $(@D) && cp $< $@ && cd $(@D) && npm install --silent --ignore-scripts || \
		{ rm -f $(CURDIR)/$@; exit 1; }

# The checks that need neither the release build nor real processes.
quick: lint
	$(CARGO) test --locked --lib --test tidy --test golden --test released_paths

check: lint lint-scripts test cases
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --document-private-items
	$(BENCH) --no-run

# Licenses and sources of all dependencies (needs cargo-deny).
licenses:
	$(CARGO) deny --locked --all-features check licenses bans sources

# The same tests with their full counts, on new random cases: the first line prints the seed, and
# `make soak INDELIBLE_SEED=n` repeats a run. What it finds becomes a test with a name. The upgrades
# start from every release here, which needs the git history.
soak: build released-all
	@seed=$${INDELIBLE_SEED:-$$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}; \
	echo "the seed of this soak: INDELIBLE_SEED=$$seed"; \
	INDELIBLE_SOAK=1 INDELIBLE_COUNTS=full INDELIBLE_SEED=$$seed PROPTEST_RNG_SEED=$$seed \
		PROPTEST_CASES=5000 $(CARGO) test --locked --no-fail-fast || \
		{ echo "this soak again: make soak INDELIBLE_SEED=$$seed"; exit 1; }
	$(BINARY) sim --count 1000000
	$(BINARY) sim --wal --count 1000000
	$(BINARY) sim --explore full
	$(BINARY) sim --explore duel

# One run of the simulator, an event a line: make sim SEED=7. Many: make sim COUNT=10000 [SEED=..].
sim: build
	$(BINARY) sim $(if $(SEED),--seed $(SEED)) $(if $(COUNT),--count $(COUNT)) \
		$(if $(NODES),--nodes $(NODES))

# Builds a copy of the library with the planted bugs of tests/sabotage: a seed or a test must find each.
# PATCHES="007 012" selects bugs by the beginning of their names, and SEEDS=new records new seeds.
sabotage:
	@INDELIBLE_SABOTAGE_BUGS="$(PATCHES)" INDELIBLE_SABOTAGE_SEEDS="$(SEEDS)" \
		$(CARGO) test --locked --test tidy -- --ignored --nocapture planted_bugs::runner

bench:
	$(BENCH)

# What a long history costs, a line for each number of messages: make bench-growth SIZES="10000".
bench-growth:
	@$(BENCH) --bench growth -- $(SIZES)

# What a transfer costs the others, in so many rounds: make bench-transfer MISSED=300000 ROUNDS=8.
MISSED ?= 1000000
ROUNDS ?= 4
bench-transfer:
	@$(BENCH) --bench transfer -- $(MISSED) $(ROUNDS)

# The waits of clients beside their goals: during restarts, changes of members and `allClear`, and (as
# root) after cut links. These are tests of tests/system, one at a time.
bench-waits: COUNTS := full
bench-waits: build
	$(TEST) --test system -- --bench --format terse --skip one_cluster:: --skip gateway::
	$(TEST) --test system -- --test-threads 1 hosts::cuts::

# Indelible, built as for a package, beside etcd and ZooKeeper (Debian: etcd-server, zookeeper), a
# quarter of an hour. PART="long disks" selects parts: see benches/peers/main.rs.
bench-peers:
	@$(BENCH) --profile packaged --bench peers -- $(PART)

# Instruction counts of fixed work (Debian: valgrind) beside benches/instructions.txt, which
# BASELINE=new writes again.
bench-check:
	@$(BENCH) --bench instructions -- $(if $(BASELINE),--new)

# The lock service beside etcd (Debian: etcd-server, etcd-client): make rivals [PART=bench|all].
rivals: build
	@tests/rivals/etcd $(PART)

# The HTTP API beside etcd's JSON gateway (Debian: etcd-server, wrk).
bench-api: build
	@tests/rivals/http

# Chat on `all` beside `chat`; 250 tabs; a room of a million lines.
bench-room: COUNTS := full
bench-room: build
	$(TEST) --test system -- --bench --format terse one_cluster::
	$(TEST) --test system -- --bench --format terse gateway::

# Random requests from the OpenAPI document (PyPI: schemathesis).
api-schema: build
	@tests/api-schema

# Manual pages and completions, which `cargo deb` packs.
SHARE := target/share
man: build
	@mkdir -p $(SHARE)
	@$(BINARY) man $(SHARE)/man
	@for shell in bash zsh fish; do $(BINARY) completions $$shell > $(SHARE)/$$shell; done
	@echo "manual pages: $(SHARE)/man; completions: $(SHARE)/bash, zsh and fish"

# The program of the newest release, 0.3.0, for tests of upgrades; `released-all` adds 0.2.0 and
# 0.1.0. They are built with today's dependencies, one at a time, and again when those change.
released: target/released/indelible-ed00de3
released-all: target/released/indelible-ceb705f
target/released/indelible-ceb705f: | target/released/indelible-2b1fd2b
target/released/indelible-2b1fd2b: | target/released/indelible-ed00de3
target/released/indelible-%: Cargo.toml Cargo.lock
	CARGO=$(CARGO) tests/build-released $* $@

# The committed sources with all crates they need, to build where there is no network. (With
# --quiet, cargo does not say the configuration that makes it use them.)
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

clean:
	$(CARGO) clean
	find data -mindepth 1 ! -name README.md -delete
