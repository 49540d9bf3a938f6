# Boss: build, check, test and try it. `make` alone lists the targets.

# One target directory for all checkouts of this user: a fresh clone then builds in seconds.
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
# The Cargo profile of `make bench-compare`: release or dev.
BENCH_PROFILE ?= release
ROUNDS ?= 5
# The results, logs and packages of `make release-check`.
RESULTS ?= $(CARGO_TARGET_DIR)/release-check

RELEASE := $(CARGO_TARGET_DIR)/release
DEBUG := $(CARGO_TARGET_DIR)/debug
QUICK := $(CARGO_TARGET_DIR)/quick
BOSSCTL = BOSS_CONFIG=$(BOSS_DEV_DIR)/bossctl.toml $(QUICK)/bossctl
CARGO := cargo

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

build-deps:
	@./.ci/install build

# Install what the tests need.
deps:
	@./.ci/install test

# The binaries that clusters run. Only `build` makes them with optimization: other packages on the command line would
# give their dependencies other features, such as tokio's paused clock.
PROGRAMS := --package boss-server --package boss-node --package boss-guest --package bossctl --bins

# Build the binaries with optimization. These are the ones that are packaged, measured and tested for a release.
build: build-deps
	$(CARGO) build --locked --release $(PROGRAMS)

# Build the binaries of `make run`, in the shortest time.
quick: build-deps
	$(CARGO) build --locked --profile quick --no-default-features $(PROGRAMS)

# Build the binaries for tests. With --workspace, dependencies get the same features as in `make test`, so they are built once for both.
programs: build-deps
	$(CARGO) build --locked --workspace --bin boss-server --bin boss-node --bin boss-guest --bin bossctl

# boss-wasm is a separate workspace, because it takes longer to build than all the rest.
WASM := --locked --manifest-path node/wasm/Cargo.toml --target-dir $(CARGO_TARGET_DIR)/wasm

# Build boss-wasm, which nodes need for the class wasm, and put it beside boss-node.
wasm: build-deps
	$(CARGO) build --release $(WASM)
	for dir in quick debug release; do install -D -t $(CARGO_TARGET_DIR)/$$dir $(CARGO_TARGET_DIR)/wasm/release/boss-wasm; done

# boss-wasm is included if `make wasm` has built it.
install: build
	install -D -t $(DESTDIR)$(PREFIX)/bin $(addprefix $(RELEASE)/,bossctl boss-server boss-node boss-guest) \
	    $(wildcard $(RELEASE)/boss-wasm) packaging/boss-vm-setup packaging/boss-local-nodes

# Build the archive, packages and OCI images in DIST; FROM=DIR packages prebuilt binaries, and MACOS=1 adds
# bossctl for macOS. A missing tool is reported before the long build.
dist:
	@packaging/dist --check
	$(if $(FROM),,$(MAKE) build wasm)
	$(if $(MACOS),packaging/cross-build aarch64-apple-darwin --release)
	packaging/dist $(or $(FROM),$(RELEASE)) $(DIST)
dist: export MACOS_BOSSCTL = $(if $(MACOS),$(CARGO_TARGET_DIR)/cross/aarch64-apple-darwin/release/bossctl)

# An alias of `make build wasm`.
production: build wasm

# Build the binaries and the benchmark and chaos tools. Naming each tool keeps Cargo from replacing the binaries.
tools: build
	$(CARGO) build --locked --release --workspace $(addprefix --bin boss-,bench chaos disk janitor relay)

# Start 3 servers and a node here, run the example pod, stay up until Ctrl-C.
run: quick
	$(QUICK)/bossctl dev up --dir $(BOSS_DEV_DIR) --servers 3 --nodes 1 --example $(EXAMPLE)

# Tests that cannot run on this machine append their name and the reason to this file.
export BOSS_SKIPPED := $(CARGO_TARGET_DIR)/skipped-tests
# Docker, podman and gVisor, as `make deps` unpacks them.
test release-check test-long test-emulated-host: export PATH := $(PATH):$(CARGO_TARGET_DIR)/tools/runtimes
# The same generated inputs in every run; `make test PROPTEST_RNG_SEED=$RANDOM` tries others.
test: export PROPTEST_RNG_SEED ?= 1

test-programs: build-deps
	$(CARGO) test --locked --no-run
	$(CARGO) build $(WASM)

# Run all tests that must pass, including the whole-system tests. The tools are downloaded during the build.
test:
	$(MAKE) --jobs deps test-programs
	rm -f $(BOSS_SKIPPED)
	$(CARGO) nextest run --locked
	$(CARGO) test --locked --doc
	@test ! -s $(BOSS_SKIPPED) || { echo "Skipped on this machine, though counted as passed above:"; sort -u $(BOSS_SKIPPED); }

# Upgrade a cluster of the last release to this build, under load.
upgrade: deps
	release=$$(./.ci/release) && BOSS_RELEASE=$$release $(CARGO) nextest run --locked \
	    --ignore-default-filter -E 'package(boss-chaos-tests) and test(/^upgrade::/)'

# Run all that a release must pass, or the stages in STAGE, except those that have passed unless FORCE=1; needs root.
# test-long and test-emulated-host are parts of it.
release-check test-long test-emulated-host:
	@PYTHONPATH=$(CURDIR)/packaging exec python3 -B -m release_check '$(RESULTS)' --stage '$(STAGE)' $(if $(FORCE),--force)
test-long: STAGE = upgrade long-* kubernetes explore-* install-script packages cargo-install emulated-*
test-emulated-host: STAGE = emulated-*
test-long test-emulated-host: FORCE = 1

AARCH64 := $(CARGO_TARGET_DIR)/cross/aarch64-unknown-linux-gnu/quick

# Run the README's first example and the conformance tests on an emulated ARM server; needs root.
test-aarch64:
	@./.ci/install build aarch64
	packaging/cross-build aarch64-unknown-linux-gnu --profile quick $(PROGRAMS) --test node
	KERNEL=linux-image-arm64-16k chaos-tests/emulated-arm/run chaos-tests/emulated-arm/scenario $(addprefix $(AARCH64)/,bossctl boss-server boss-node boss-guest) \
	    $$(ls -t $(AARCH64)/deps/node-* | grep -v '\.[a-z]*$$' | head -n 1)

# Check that bossctl compiles and links for macOS.
check-macos: build-deps
	packaging/cross-build aarch64-apple-darwin --profile quick

# Check formatting, lints and documentation, without changing files.
check: fmt lint clippy clippy-wasm doc-lints

# Check the formatting.
fmt:
	$(CARGO) fmt --all -- --check
	$(CARGO) fmt --manifest-path node/wasm/Cargo.toml -- --check

# Check all that is not Rust, or ONLY one part: security, python, javascript or console.
lint:
	./.ci/lint $(ONLY)

CLIENTS := $(CARGO_TARGET_DIR)/tools/clients
IN_CONSOLE := cd gateway/console && export PATH="$(CLIENTS)/current/bin:$(CURDIR)/gateway/console/node_modules/.bin:$$PATH"

# Format the web console's source, and build gateway/console/dist, which the binaries embed.
console:
	@./.ci/install console >/dev/null
	$(IN_CONSOLE) && prettier --log-level warn --write src scripts tests && node scripts/build.ts

# Take the screenshots of the web console for the docs; needs root.
screenshots: deps programs
	$(IN_CONSOLE) && BOSSCTL=$(DEBUG)/bossctl node scripts/screenshots.ts

# Measure the web console's size, first paint, updates and long lists; needs root.
bench-console: deps build
	$(IN_CONSOLE) && BOSSCTL=$(RELEASE)/bossctl node scripts/measure.ts

# Run clippy; warnings are errors.
clippy:
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

# Run clippy on boss-wasm. Unlike `cargo clippy`, this reuses the wasmtime that `make test` builds.
clippy-wasm:
	RUSTC_WORKSPACE_WRAPPER=clippy-driver $(CARGO) rustc $(WASM) -- -D warnings

# Build the documentation; warnings are errors.
doc:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps --document-private-items

# Check the documentation without rendering it. With the variables that `make clippy` gives Cargo, the crates are not
# checked a second time.
doc-lints:
	RUSTC_WORKSPACE_WRAPPER=$$(rustc --print sysroot)/bin/clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__ \
	    RUSTDOC=$(CURDIR)/.ci/rustdoc-check $(MAKE) doc

# Generate docs/reference and the tables of docs/operate/metrics.md from the code.
reference: deps
	BOSS_WRITE_REFERENCE=1 $(CARGO) nextest run --locked the_reference_pages_are_up_to_date

# Format, and apply what clippy can repair.
fix:
	$(CARGO) clippy --fix --locked --workspace --all-targets --allow-dirty --allow-staged
	$(CARGO) fmt --all
	$(CARGO) fmt --manifest-path node/wasm/Cargo.toml

# Run server N of the development cluster in the foreground.
run-server: quick
	@test -d $(BOSS_DEV_DIR) || $(QUICK)/bossctl dev init --dir $(BOSS_DEV_DIR) --servers 1 --nodes 1
	$(QUICK)/boss-server --config $(BOSS_DEV_DIR)/servers/$(N)/server.toml $(if $(filter 1,$(N)),--initialize)

# Run node NAME of the development cluster in the foreground.
run-node: quick
	$(QUICK)/boss-node --config $(BOSS_DEV_DIR)/nodes/$(NAME)/node.toml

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

# Measure failover, pod start and idle cost on this machine.
bench: tools
	$(RELEASE)/boss-bench all

# Inject faults into clusters for MINUTES and check their histories, or repeat one SEED; needs root.
chaos: deps tools
	$(if $(SEED),$(RELEASE)/boss-chaos sprint --seed $(SEED) --keep,$(RELEASE)/boss-chaos run --minutes $(MINUTES))

# Run random sequences of operations for MINUTES, starting at SEED, and check them against a model; needs root.
explore: deps
	$(CARGO) build --locked --workspace --bins
	$(DEBUG)/boss-chaos explore --minutes $(MINUTES) $(addprefix --seed ,$(SEED))

# Test the units of docs/systemd in a virtual machine; needs root, QEMU and mmdebstrap.
test-systemd: build
	release=$$(./.ci/release) && chaos-tests/systemd/run $(RELEASE) $$release

# Simulate the whole control plane with SEEDS seeds starting at FIRST, or one SEED with its log.
simulate:
	$(CARGO) build --locked --release --workspace --bin boss-chaos --bin boss-simulate
	$(if $(SEED),$(RELEASE)/boss-simulate --seed $(SEED) --log,$(RELEASE)/boss-chaos simulate --seeds $(SEEDS) --first $(FIRST) --jobs $$(nproc))

# Build binaries with the deliberate bugs. The feature affects only the workspace crates, so both builds share a
# directory; the faulty binaries are copied out before the normal ones are rebuilt.
bugged: deps
	$(CARGO) build --locked --bins --features boss-base/deliberate-bugs
	mkdir -p $(CARGO_TARGET_DIR)/bugs
	cp -f $(addprefix $(CARGO_TARGET_DIR)/debug/,boss-server boss-node boss-simulate) $(CARGO_TARGET_DIR)/bugs/
	$(CARGO) build --locked --bins

# Show that each deliberate bug is found, ONLY=name for one of them; needs no root.
bugs: bugged
	$(CARGO_TARGET_DIR)/debug/boss-chaos bugs $(addprefix --only ,$(ONLY))

# Show which deliberate bugs simulations find, with at most SEEDS for each; needs no root.
simulated-bugs: bugged
	$(CARGO_TARGET_DIR)/debug/boss-chaos simulate --each-bug --seeds $(SEEDS)

# Kill servers and agents at each failpoint, ONLY=name for one of them; needs no root.
points: bugged
	$(CARGO_TARGET_DIR)/debug/boss-chaos points $(addprefix --only ,$(ONLY))

# Run EPISODES of E2B's SDK during an upgrade and kills; needs root.
soak-episodes: deps build
	release=$$(./.ci/release) && tools=$(CARGO_TARGET_DIR)/tools && PATH=$$tools/criu:$$PATH unshare --net \
	    $$tools/clients/bin/python -B chaos-tests/episodes/soak.py $(RELEASE) $$tools/python.tar --release $$release --episodes $(EPISODES)

# Run the episodes, and then the chaos tests for HOURS; needs root.
soak: soak-episodes tools
	$(RELEASE)/boss-chaos run --minutes $$(( 60 * $(HOURS) ))

# Fuzz every parser, FUZZ_SECONDS for each; FUZZ=log_recovery for one of them.
fuzz: build-deps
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

# Print the time to boot a microVM and run a command, with KVM if it works here; needs root.
bench-vms: deps tools
	$(RELEASE)/boss-bench vms

# Measure the shipped build, and rewrite the tables of docs/benchmarks.md, or that of SECTION; needs root and an idle machine.
bench-tables: deps tools wasm
	peers=$$(./.ci/install bench-peers) && PATH=$$peers/bin:$(CARGO_TARGET_DIR)/tools/buildkit:$$PATH chaos-tests/bench/tables/write.py --bench $(RELEASE)/boss-bench --only '$(SECTION)'

# Compare the registry with etcd, which must be installed.
bench-etcd: tools
	$(RELEASE)/boss-bench etcd

# Stop the development cluster and delete its state directory.
clean-dev:
	-$(QUICK)/bossctl dev down --dir $(BOSS_DEV_DIR)
	rm -rf $(BOSS_DEV_DIR)
