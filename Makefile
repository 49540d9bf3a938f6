# Boss: build, check, test and try it. `make` alone lists the targets.

# One target directory for all checkouts of this user: a fresh clone then reuses the dependencies.
export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/boss/target
# The commit that `--version` and `cluster status` show.
export BOSS_COMMIT ?= $(shell git rev-parse --short=7 HEAD 2>/dev/null)
BOSS_DEV_DIR ?= $(CURDIR)/.boss-dev
EXAMPLE ?= docs/examples/container-pod.yaml
POD ?= $(shell sed -n 's/^  name: //p' $(EXAMPLE) | head -n 1)
N ?= 1
NAME ?= node-1
FUZZ_SECONDS ?= 600
FUZZ ?=
MINUTES ?= 10
HOURS ?= 1
EPISODES ?= 20000
SEED ?=
ONLY ?=
SEEDS ?= 1000
FIRST ?= 1
FROM ?=
DIST ?= dist
PREFIX ?= /usr/local
MACHINE ?= host
MODE ?=
BENCH ?= all
# The Cargo profile of `make bench-compare`: release or dev.
BENCH_PROFILE ?= release
ROUNDS ?= 5
# The results, logs and packages of `make release-check`.
RESULTS ?= $(CARGO_TARGET_DIR)/release-check

$(if $(word 2,$(CARGO_TARGET_DIR)),$(error "$(CARGO_TARGET_DIR)" has a space: set CARGO_TARGET_DIR to a path without one))
# A path as one word of a command, which also works for a checkout in a directory with spaces.
quote = '$(subst ','\'',$(patsubst ~/%,$(HOME)/%,$1))'
DEV_DIR = $(call quote,$(BOSS_DEV_DIR))

RELEASE := $(CARGO_TARGET_DIR)/release
DEBUG := $(CARGO_TARGET_DIR)/debug
QUICK := $(CARGO_TARGET_DIR)/quick
TOOLS := $(CARGO_TARGET_DIR)/tools
BOSSCTL = BOSS_CONFIG=$(DEV_DIR)/bossctl.toml $(QUICK)/bossctl
# rustc allocates with jemalloc. With transparent huge pages, it has a quarter of the page faults.
CARGO := MALLOC_CONF=thp:always,metadata_thp:always cargo
LINTING_CARGO := RUSTC_WORKSPACE_WRAPPER=$(call quote,$(CURDIR))/.ci/rustc-lint $(CARGO)
# With LINT_BUILD=1, as in CI, `make check` builds the tests while it lints, and `make test` reuses them.
TEST_CARGO := $(if $(LINT_BUILD),$(LINTING_CARGO),$(CARGO))

.DEFAULT_GOAL := help
# No target is a file.
.PHONY: $(shell sed -n 's/^\([a-z][a-z0-9 -]*\):.*/\1/p' $(MAKEFILE_LIST))

define HELP
Try it
  run            Start three servers, a node and an example pod, until Ctrl-C
  clean-dev      Stop that cluster and delete its state (BOSS_DEV_DIR)
Build and install
  build          Build the binaries with optimization; `make wasm` adds boss-wasm
  install        Build them and copy them to PREFIX/bin (/usr/local)
  dist           Make the Debian and RPM packages, the archive and the images in DIST
Develop
  check          Check formatting, lints and documentation; `make fix` repairs
  test           Install the test tools (`make deps`), and run the tests
  reference      Generate docs/reference from the code
  console        Build the web console
Test more (root)
  release-check  Run all that a release must pass, or only STAGE; resumes where it stopped
  test-long      Run the upgrade, long, emulated host and package tests
  upgrade        Upgrade a cluster from the last release, under load
  chaos          Inject faults for MINUTES, and check the histories
  explore        Run random operations on sandboxes for MINUTES, against a model
Measure
  bench          Measure failover, pod start and idle cost
  bench-compare  Compare this build's speed with the last release's (root)

docs/contributing.md lists the other targets.
endef

help:
	@:$(info $(HELP))

# Install what the tests need.
deps:
	@./.ci/install test

# The binaries that clusters run. Only `build` makes them with optimization: other packages on the command line would
# give their dependencies other features, such as tokio's paused clock.
PACKAGES := --package boss-server --package boss-node --package boss-guest --package bossctl
PROGRAMS := $(PACKAGES) --bins

# Build the binaries with optimization. These are the ones that are packaged, measured and tested for a release.
build:
	@./.ci/install build
	$(CARGO) build --locked --release $(PROGRAMS)

# Build the binaries of `make run`, in the shortest time.
quick:
	@./.ci/install build
	$(CARGO) build --locked --profile quick --no-default-features $(PROGRAMS)

# boss-wasm is a separate workspace, because it takes longer to build than all the rest.
WASM := --locked --manifest-path node/wasm/Cargo.toml --target-dir $(CARGO_TARGET_DIR)/wasm

# Build boss-wasm, which nodes need for the class wasm, and put it beside boss-node.
wasm:
	@./.ci/install build
	$(CARGO) build --release $(WASM)
	for dir in quick debug release; do install -D -t $(CARGO_TARGET_DIR)/$$dir $(CARGO_TARGET_DIR)/wasm/release/boss-wasm; done

# boss-wasm is included if `make wasm` has built it.
install: build
	install -D -t $(call quote,$(DESTDIR)$(PREFIX))/bin $(addprefix $(RELEASE)/,bossctl boss-server boss-node boss-guest) \
	    $(wildcard $(RELEASE)/boss-wasm) packaging/boss-vm-setup packaging/boss-local-nodes

# Build the archive, packages and OCI images in DIST; FROM=DIR packages prebuilt binaries, and MACOS=1 adds
# bossctl for macOS. A missing tool is reported before the long build.
dist:
	@packaging/dist --check
	$(if $(FROM),,$(MAKE) build wasm)
	$(if $(MACOS),packaging/cross-build aarch64-apple-darwin --release)
	packaging/dist $(call quote,$(or $(FROM),$(RELEASE))) $(call quote,$(DIST))
dist: export MACOS_BOSSCTL = $(if $(MACOS),$(CARGO_TARGET_DIR)/cross/aarch64-apple-darwin/release/bossctl)

# An alias of `make build wasm`.
production: build wasm

# Build the binaries and the benchmark and chaos tools. With the packages of the binaries, Cargo reuses their libraries.
tools: build
	$(CARGO) build --locked --release $(PACKAGES) --package boss-bench --package boss-chaos-tests \
	    $(addprefix --bin boss-,bench chaos disk janitor relay)

# Start 3 servers and a node here, run the example pod, stay up until Ctrl-C.
run: quick
	$(QUICK)/bossctl dev up --dir $(DEV_DIR) --servers 3 --nodes 1 --example $(EXAMPLE)

# Tests that cannot run on this machine append their name and the reason to this file.
export BOSS_SKIPPED := $(CARGO_TARGET_DIR)/skipped-tests
# Docker, podman and gVisor, as `make deps` unpacks them.
test release-check test-long: export PATH := $(PATH):$(TOOLS)/runtimes
# The same generated inputs in every run; `make test PROPTEST_RNG_SEED=$RANDOM` tries others.
test: export PROPTEST_RNG_SEED ?= 1
# Incremental state would take another 8 GiB, and saves little beside the time of all tests.
test: export CARGO_INCREMENTAL ?= 0

test-programs:
	@./.ci/install build
	$(TEST_CARGO) test --locked --no-run
	$(TEST_CARGO) build $(WASM)

# Run all tests that must pass, including the whole-system tests. The tools are downloaded during the build.
test:
	$(MAKE) --jobs deps test-programs
	rm -f $(BOSS_SKIPPED)
	$(TEST_CARGO) nextest run --locked
	$(TEST_CARGO) test --locked --doc
	@test ! -s $(BOSS_SKIPPED) || { echo "Skipped on this machine, though counted as passed above:"; sort -u $(BOSS_SKIPPED); }

# Upgrade a cluster of the last release to this build, under load.
upgrade: deps
	release=$$(./.ci/release) && BOSS_RELEASE=$$release $(CARGO) nextest run --locked \
	    --ignore-default-filter -E 'package(boss-chaos-tests) and test(/^upgrade::/)'

# Run all that a release must pass, or the stages in STAGE, except those that have passed unless FORCE=1; needs root.
# test-long is a part of it.
release-check test-long:
	@PYTHONPATH=$(call quote,$(CURDIR))/packaging exec python3 -B -m release_check $(call quote,$(RESULTS)) \
	    --stage '$(STAGE)' $(if $(filter-out 0,$(FORCE)),--force)
test-long: STAGE = upgrade long-* kubernetes explore-* install-script packages cargo-install emulated-*
test-long: FORCE = 1

AARCH64 := $(CARGO_TARGET_DIR)/cross/aarch64-unknown-linux-gnu/quick

# Test on a MACHINE in QEMU; needs root. `host` runs the release check's stages for the emulated host. `systemd` tests the units
# of docs/systemd, and needs mmdebstrap. `aarch64` runs the README's first example and the conformance tests on an ARM server.
test-emulated: $(if $(filter systemd,$(MACHINE)),build)
ifeq ($(MACHINE),host)
	$(MAKE) release-check STAGE='emulated-*' FORCE=1
else ifeq ($(MACHINE),systemd)
	release=$$(./.ci/release) && chaos-tests/systemd/run $(RELEASE) $$release
else ifeq ($(MACHINE),aarch64)
	@./.ci/install build aarch64
	packaging/cross-build aarch64-unknown-linux-gnu --profile quick $(PROGRAMS) --test node
	KERNEL=linux-image-arm64-16k chaos-tests/emulated-arm/run chaos-tests/emulated-arm/scenario $(addprefix $(AARCH64)/,bossctl boss-server boss-node boss-guest) \
	    $$(ls -t $(AARCH64)/build/boss-node/*/out/node-* | grep -v '\.[a-z]*$$' | head -n 1)
else
	$(error MACHINE must be host, systemd or aarch64)
endif

# Check formatting, lints and documentation, without changing files.
check: fmt lint clippy clippy-wasm

# Check the formatting.
fmt:
	$(CARGO) fmt --all -- --check
	$(CARGO) fmt --manifest-path node/wasm/Cargo.toml -- --check

# Check all that is not Rust, or ONLY one part: layers, features, security, python, javascript or console.
lint:
	./.ci/lint $(ONLY)

# Run clippy and rustdoc's lints; warnings are errors. --all-targets would also compile each binary as a benchmark.
clippy:
	$(LINTING_CARGO) $(if $(LINT_BUILD),build,check) --locked --workspace --lib --bins --tests --examples

# The same for boss-wasm. Unlike `cargo check`, this reuses the wasmtime that `make test` builds.
clippy-wasm:
	$(LINTING_CARGO) build $(WASM)

IN_CONSOLE := cd gateway/console && export PATH="$(TOOLS)/clients/current/bin:$(CURDIR)/gateway/console/node_modules/.bin:$$PATH"

# Format the web console's source, and build gateway/console/dist, which the binaries embed. SCREENSHOTS=1 then takes the
# screenshots for the docs, and needs root. With --workspace, dependencies get the same features as in `make test`.
console: $(if $(SCREENSHOTS),deps)
	@./.ci/install console >/dev/null
	$(IN_CONSOLE) && prettier --log-level warn --write src scripts tests && node scripts/build.ts
ifneq ($(SCREENSHOTS),)
	$(CARGO) build --locked --workspace --bin boss-server --bin boss-node --bin boss-guest --bin bossctl
	$(IN_CONSOLE) && BOSSCTL=$(DEBUG)/bossctl node scripts/screenshots.ts
endif

# Generate docs/reference and the alerts of docs/operate/metrics.md from the code.
reference: deps
	BOSS_WRITE_REFERENCE=1 $(CARGO) nextest run --locked the_reference_pages_are_up_to_date

# Format, and apply what clippy can repair.
fix:
	$(CARGO) clippy --fix --locked --workspace --all-targets --allow-dirty --allow-staged
	./.ci/layers.py --write
	$(CARGO) fmt --all
	$(CARGO) fmt --manifest-path node/wasm/Cargo.toml

# Run server N of the development cluster in the foreground.
run-server: quick
	@test -d $(DEV_DIR) || $(QUICK)/bossctl dev init --dir $(DEV_DIR) --servers 1 --nodes 1
	$(QUICK)/boss-server --config $(DEV_DIR)/servers/$(N)/server.toml $(if $(filter 1,$(N)),--initialize)

# Run node NAME of the development cluster in the foreground.
run-node: quick
	$(QUICK)/boss-node --config $(DEV_DIR)/nodes/$(NAME)/node.toml

# Apply the example.
apply-example:
	$(BOSSCTL) apply -f $(EXAMPLE)

# Show the example pod as YAML.
get-example:
	$(BOSSCTL) get pod $(POD) -o yaml

# List all pods.
get-pods:
	$(BOSSCTL) get pods -A -o wide

# List all pods and follow their changes.
watch-pods:
	$(BOSSCTL) get pods -A -w

# Delete the example.
delete-example:
	$(BOSSCTL) delete -f $(EXAMPLE)

# Measure failover, pod start and idle cost, or run another BENCH of `boss-bench --help`, such as etcd or vms. Two more need root:
# `tables` rewrites the tables of docs/benchmarks.md, or that of SECTION, and `console` measures the web console.
ifeq ($(BENCH),tables)
bench: deps tools wasm
	peers=$$(./.ci/install bench-peers) && PATH=$$peers/bin:$(TOOLS)/buildkit:$$PATH \
	    chaos-tests/bench/tables/write.py --bench $(RELEASE)/boss-bench --only '$(SECTION)'
else ifeq ($(BENCH),console)
bench: deps build
	$(IN_CONSOLE) && BOSSCTL=$(RELEASE)/bossctl node scripts/measure.ts
else
bench: $(if $(filter vms,$(BENCH)),deps) tools
	$(RELEASE)/boss-bench $(BENCH)
endif

# Inject faults into clusters for MINUTES and check their histories, or repeat one SEED; needs root.
chaos: deps tools
	$(if $(SEED),$(RELEASE)/boss-chaos sprint --seed $(SEED) --keep,$(RELEASE)/boss-chaos run --minutes $(MINUTES))

# Run random sequences of operations for MINUTES, starting at SEED, and check them against a model; needs root.
explore: deps
	$(CARGO) build --locked --workspace --bins
	$(DEBUG)/boss-chaos explore --minutes $(MINUTES) $(addprefix --seed ,$(SEED))

# Simulate the whole control plane with SEEDS seeds starting at FIRST, or one SEED with its log.
simulate:
	$(CARGO) build --locked --release --workspace --bin boss-chaos --bin boss-simulate
	$(if $(SEED),$(RELEASE)/boss-simulate --seed $(SEED) --log,$(RELEASE)/boss-chaos simulate --seeds $(SEEDS) --first $(FIRST) --jobs $$(nproc))

# Show that each deliberate bug is found, or ONLY one. MODE=simulated shows which of them at most SEEDS simulations find, and
# MODE=failpoints kills servers and agents at each failpoint. The feature affects only the workspace crates, so both builds
# share a directory; the faulty binaries are copied out before the normal ones are rebuilt.
bugs: deps
	$(CARGO) build --locked --bins --features boss-base/deliberate-bugs
	mkdir -p $(CARGO_TARGET_DIR)/bugs
	cp -f $(addprefix $(DEBUG)/,boss-server boss-node boss-simulate) $(CARGO_TARGET_DIR)/bugs/
	$(CARGO) build --locked --bins
ifeq ($(MODE),)
	$(DEBUG)/boss-chaos bugs $(addprefix --only ,$(ONLY))
else ifeq ($(MODE),simulated)
	$(DEBUG)/boss-chaos simulate --each-bug --seeds $(SEEDS)
else ifeq ($(MODE),failpoints)
	$(DEBUG)/boss-chaos points $(addprefix --only ,$(ONLY))
else ifneq ($(MODE),build)
	$(error MODE must be simulated, failpoints, build or empty)
endif

# Run EPISODES of E2B's SDK during an upgrade and kills, half as many during drains, and then the chaos tests for HOURS, which
# may be 0; needs root.
soak: deps $(if $(filter 0,$(HOURS)),build,tools)
	release=$$(./.ci/release) && PATH=$(TOOLS)/criu:$$PATH unshare --net \
	    $(TOOLS)/clients/bin/python -B chaos-tests/episodes/soak.py $(RELEASE) $(TOOLS)/python.tar --release $$release --episodes $(EPISODES)
	PATH=$(TOOLS)/criu:$$PATH unshare --net \
	    $(TOOLS)/clients/bin/python -B chaos-tests/episodes/housekeeping.py $(RELEASE) $(TOOLS)/python.tar --episodes $$(( $(EPISODES) / 2 ))
	$(if $(filter 0,$(HOURS)),,$(RELEASE)/boss-chaos run --minutes $$(( 60 * $(HOURS) )))

# Fuzz every parser, FUZZ_SECONDS for each; FUZZ=log_recovery for one of them.
fuzz:
	@./.ci/install build
	BOSS_FUZZ_SECONDS=$(FUZZ_SECONDS) BOSS_FUZZ_SEED=$${BOSS_FUZZ_SEED:-$$(date +%s)} \
	    $(CARGO) test --locked --release -p boss-base -p boss-raft -p boss-gateway -p boss-proxy -p boss-server -p boss-server-api \
	        -p boss-server-membership -p boss-server-registry -p bossctl --lib -- --nocapture --test-threads 1 fuzz::tests::$(FUZZ)

# Compare this build with the last release in alternating rounds; needs root and an idle machine.
# Incremental builds run slower, and the release is not one.
bench-compare: export CARGO_INCREMENTAL := 0
bench-compare: deps $(if $(filter dev,$(BENCH_PROFILE)),,tools)
	$(if $(filter dev,$(BENCH_PROFILE)),$(CARGO) build --locked --workspace --bins)
	release=$$(./.ci/release $(BENCH_PROFILE)) && \
	    $(if $(filter dev,$(BENCH_PROFILE)),$(DEBUG),$(RELEASE))/boss-bench compare --release $$release --rounds $(ROUNDS)

# Stop the development cluster and delete its state directory.
clean-dev:
	-$(QUICK)/bossctl dev down --dir $(DEV_DIR)
	rm -rf $(DEV_DIR)

include packaging/aliases.mk
