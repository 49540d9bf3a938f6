"""The stages of the release check, and what each needs.

Commands run at the root of the checkout. Besides the Makefile's variables, they get RESULTS and BOSS_SKIPPED.
"""

from .steps import Preparation, Stage

HERE = "packaging/release_check"
TOOLS = '"$CARGO_TARGET_DIR/tools"'
BOSS_CHAOS = '"$CARGO_TARGET_DIR/debug/boss-chaos"'
DIST = '"$RESULTS/dist"'
# The programs of the archive in DIST.
PROGRAMS = '"$RESULTS/programs/bin"'
RELEASED_PROGRAMS = '"$(./.ci/release release)"'
COMPARE_OPTIONS = "PYTHONPATH=packaging python3 -B -m release_check.options"
ON_EMULATED_HOST = "chaos-tests/emulated-host/run"

DEPS = Preparation("install-test-tools", "make deps")
# It is reused because a new commit would relink the programs, and all stages must test the same files.
PACKAGES = Preparation("build-packages", f"./.ci/install release-check; make dist FROM= DIST={DIST}", reusable=True)
UNPACK = Preparation(
    "unpack-programs",
    f"cd {DIST}; sha256sum --check SHA256SUMS; rm -rf ../programs; mkdir ../programs; "
    "tar -xf boss-*-linux-*.tar.gz -C ../programs --strip-components=1",
)
BUILD_TESTS = Preparation(
    "build-tests",
    'cargo build --locked --manifest-path node/wasm/Cargo.toml --target-dir "$CARGO_TARGET_DIR/wasm"; '
    "cargo build --locked --workspace --bins; cargo test --locked --workspace --no-run",
)
BUILD_TOOLS = Preparation("build-tools", "make tools")
LAST_RELEASE = Preparation("build-last-release", "./.ci/release release")
KUBERNETES = Preparation("install-kubernetes", "./.ci/install kubernetes")
LONG_TEST_TOOLS = Preparation(
    "install-long-test-tools",
    f"./.ci/install long-tests; ./.ci/desktop {PROGRAMS}/bossctl; ./.ci/lint inspect",
)
SEMVER_CHECKS = Preparation("install-cargo-semver-checks", "./.ci/install cargo-semver-checks")
EMULATED_KERNEL = Preparation("install-emulated-host", f"{ON_EMULATED_HOST} true")
APPARMOR = Preparation(
    "install-apparmor",
    f"cd {TOOLS}; test -d apparmor || {{ apt-get download apparmor; dpkg -x apparmor_*.deb apparmor; }}",
)

PACKAGED = (DEPS, PACKAGES, UNPACK)
TESTS = (*PACKAGED, BUILD_TESTS)
EMULATED = (*TESTS, EMULATED_KERNEL)

# These nextest filters cover every test, because LONG is whatever the others leave.
DEFAULT = "default()"
KVM = "not default() and test(/(^|::)kvm::/)"
UPGRADE = "not default() and test(/^upgrade::/)"
DIFFERENTIAL = "not default() and test(/^differential::/)"
LONG = f"not ({DEFAULT}) and not ({KVM}) and not ({UPGRADE}) and not ({DIFFERENTIAL})"
LONG_NODE = f"{LONG} and package(boss-node)"
LONG_SYSTEM = f"{LONG} and not package(boss-node)"


def system_stage(name: str, command: str, needs: tuple[Preparation, ...]) -> Stage:
    """Returns a stage whose clusters run the packaged programs."""
    return Stage(name, f"export BOSS_CHAOS_BINARIES={PROGRAMS}; {command}", needs)


def nextest(tests: str) -> str:
    """Returns the command that runs the tests of a filter."""
    config = f'--tool-config-file "release-check:$PWD/{HERE}/nextest.toml" --profile release-check'
    return f"cargo nextest run --locked --workspace {config} --ignore-default-filter -E '{tests}'"


def partitions(name: str, count: int, command: str, needs: tuple[Preparation, ...]) -> list[Stage]:
    """Splits a nextest command into stages, by a hash, so that a new test moves no other test to a finished stage."""
    return [
        system_stage(f"{name}-{number}", f"{command} --partition hash:{number}/{count}", needs) for number in range(1, count + 1)
    ]


def emulated_tests(name: str, tests: str, *, fast_cpu: bool) -> Stage:
    """Returns a stage that runs the tests of a filter on the emulated host."""
    option = "--fast-cpu " if fast_cpu else ""
    return system_stage(f"emulated-{name}", f"chaos-tests/emulated-host/test {option}'{tests}'", EMULATED)


def emulated_command(name: str, arguments: str, *needs: Preparation) -> Stage:
    """Returns a stage that runs a command on the emulated host."""
    return system_stage(f"emulated-{name}", f"{ON_EMULATED_HOST} {arguments}", (*EMULATED, *needs))


STAGES = [
    Stage("api-protobuf", f"{HERE}/compare-api protobuf"),
    Stage("api-python", f"{HERE}/compare-api python"),
    Stage("api-config", f'release=$(./.ci/release source); {COMPARE_OPTIONS} config "$release" .'),
    Stage("install-script", "packaging/test/lint; packaging/test/install-script"),
    *partitions("default", 2, f"PROPTEST_RNG_SEED=1 {nextest(DEFAULT)}", TESTS),
    Stage("default-doc", "cargo test --locked --workspace --doc", (DEPS, BUILD_TESTS)),
    Stage("packages", f"packaging/test/packages {DIST}", (DEPS, PACKAGES)),
    system_stage("upgrade", f"BOSS_RELEASE={RELEASED_PROGRAMS} {nextest(UPGRADE)}", (*TESTS, LAST_RELEASE)),
    Stage("api-flags", f"{COMPARE_OPTIONS} flags {RELEASED_PROGRAMS} {PROGRAMS}", (*PACKAGED, LAST_RELEASE)),
    *partitions("long-node", 3, nextest(LONG_NODE), TESTS),
    *partitions("long-system", 4, nextest(LONG_SYSTEM), (*TESTS, KUBERNETES, LONG_TEST_TOOLS)),
    system_stage("kubernetes", nextest(DIFFERENTIAL), (*TESTS, KUBERNETES)),
    system_stage("explore-containers", f"{BOSS_CHAOS} explore --minutes 20", TESTS),
    system_stage("explore-microvms", f"{BOSS_CHAOS} explore --minutes 10 --steps 15 --timeout 180 --microvms", TESTS),
    Stage(
        "episodes",
        f"PATH={TOOLS}/criu:$PATH unshare --net {TOOLS}/clients/bin/python -B chaos-tests/episodes/soak.py "
        f"{PROGRAMS} {TOOLS}/python.tar --release {RELEASED_PROGRAMS} --episodes 5000",
        (*PACKAGED, LAST_RELEASE),
    ),
    *(
        emulated_tests(provider, f"test(/^conformance::providers::{provider}::/) and not test(/::long::/)", fast_cpu=False)
        for provider in ("process", "container", "oci")
    ),
    emulated_tests("kvm", KVM, fast_cpu=True),
    # If QEMU counts instructions, a nested guest can deadlock, and its timeout then takes hours to pass.
    emulated_tests("vm", "test(/^conformance::providers::vm::.*::the_short_set/)", fast_cpu=False),
    # Before Linux 6.16, containers read lazily loaded images through loop devices.
    emulated_tests("lazy-images", "kind(test) and test(/^images::lazy::/) and not test(/::long::/)", fast_cpu=True),
    emulated_command("memory", f"chaos-tests/memory/pressure.py {PROGRAMS} {TOOLS}/criu/criu"),
    emulated_command("overlay", f"--fast-cpu chaos-tests/emulated-host/overlay-defaults {PROGRAMS}"),
    emulated_command("apparmor", f"--fast-cpu chaos-tests/emulated-host/apparmor {PROGRAMS} {TOOLS}", APPARMOR),
    emulated_command(
        "explore",
        f"--fast-cpu {BOSS_CHAOS} explore --minutes 0 --steps 15 --timeout 180 --shrink 0 --out /tmp/reports",
    ),
    Stage("cargo-install", "packaging/test/cargo", (DEPS,)),
    Stage("api-rust", f"{HERE}/compare-api rust", (SEMVER_CHECKS,)),
    system_stage(
        "bench-compare",
        f'"$CARGO_TARGET_DIR/release/boss-bench" compare --release {RELEASED_PROGRAMS} --rounds 5',
        (*PACKAGED, BUILD_TOOLS, LAST_RELEASE),
    ),
]
