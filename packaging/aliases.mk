# Targets of release 0.5.0 that were merged into others. Scripts may still call them.

ALIASES := bench-console bench-etcd bench-tables bench-vms bugged build-deps check-console check-deps check-macos dist-deps \
    doc doc-lints javascript points programs python screenshots security simulated-bugs soak-episodes test-aarch64 test-cargo \
    test-dist test-emulated-host test-install-script test-packages test-systemd
.PHONY: $(ALIASES)

bench-console bench-etcd bench-tables bench-vms: ; $(MAKE) bench BENCH=$(@:bench-%=%)
bugged: ; $(MAKE) bugs MODE=build
build-deps check-deps: ; ./.ci/install $(@:-deps=)
check-console javascript python security: ; $(MAKE) lint ONLY=$(@:check-%=%)
check-macos: build-deps ; packaging/cross-build aarch64-apple-darwin --profile quick
dist-deps: ; packaging/dist --check
doc: ; RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked --workspace --no-deps --document-private-items
doc-lints: clippy
points: ; $(MAKE) bugs MODE=failpoints
programs: build-deps ; $(CARGO) build --locked --workspace --bins
screenshots: ; $(MAKE) console SCREENSHOTS=1
simulated-bugs: ; $(MAKE) bugs MODE=simulated
soak-episodes: ; $(MAKE) soak HOURS=0
test-aarch64 test-systemd: ; $(MAKE) test-emulated MACHINE=$(@:test-%=%)
test-cargo: ; $(MAKE) release-check STAGE=cargo-install FORCE=1
test-dist: ; $(MAKE) release-check STAGE='install-script packages cargo-install' FORCE=1
test-emulated-host: test-emulated
test-install-script test-packages: ; $(MAKE) release-check STAGE=$(@:test-%=%) FORCE=1
