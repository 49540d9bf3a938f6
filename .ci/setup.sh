# The further steps of tools, for .ci/install. setup_NAME completes the installation in $prefix; the tool's Debian packages
# are in $root. ensure_NAME runs at every call, because it concerns the host or the checkout.

ensure_build() {
    has_command cargo || fail "cargo is missing: install the Rust toolchain that rust-toolchain.toml names, with rustup"
    rebuild_for_other_checkout
}

# Cargo compares only file times, so it would reuse the crates of another checkout that shares the target directory.
rebuild_for_other_checkout() (
    mkdir -p "$state"
    exec 9>>"$state/checkout"
    flock 9
    [ "$(cat "$state/checkout")" != "$PWD" ] || return 0
    [ ! -s "$state/checkout" ] || rm -rf "$tools"/../{.,wasm}/*/build/boss*
    echo "$PWD" >"$state/checkout"
)

ensure_test() {
    cargo nextest --version >/dev/null 2>&1 && return
    echo "Installing the test runner cargo-nextest with cargo (a few minutes, once)"
    cargo install --locked cargo-nextest
}

# Prepares the host for the tests of VMs. Debian 12 has a recent QEMU only in its backports, which are added only on request.
ensure_root_tests() {
    [ "$(uname -m)" = x86_64 ] && has_command apt-get || return 0
    if with_apt_lock packaging/boss-vm-setup ${BOSS_ADD_BACKPORTS:+--add-backports}; then
        install_tool boot-disk
    else
        echo "The tests of VMs will be skipped. On Debian 12, BOSS_ADD_BACKPORTS=1 allows adding the backports to apt."
    fi
}

# All of QEMU must have one version, which may be a backport.
ensure_aarch64() {
    version=$(dpkg-query --show --showformat "\${Version}" qemu-system-common 2>/dev/null || true)
    install_host_packages "qemu-system-aarch64:qemu-system-arm${version:+=$version}"
}

setup_clients() {
    mkdir "$prefix/bin"
    ln -s ../current/bin/{node,kubectl,k9s} "$prefix/bin/"
    ln -s ../current/bin/helm "$prefix/bin/helm4"
    ln -s ../helm3/bin/helm "$prefix/bin/helm3"
    # Through a symbolic link Python would not find its virtual environment.
    printf '#!/bin/sh\nexec "%s/python/bin/python" "$@"\n' "$prefix" >"$prefix/bin/python"
    chmod +x "$prefix/bin/python"
}

# The tests and .ci/lint look for installed.json.
setup_console() {
    install -D -m 644 -t "$prefix" gateway/console/{.npmrc,package.json,package-lock.json}
    run_npm ci --prefix "$prefix" --loglevel error
    cp "$prefix/package-lock.json" "$prefix/installed.json"
}

ensure_console() {
    local link=gateway/console/node_modules
    if [ -L $link ] || [ ! -d $link ]; then ln -sfn "$prefix/node_modules" $link; fi
}

# config is a directory for DOCKER_CONFIG. The tests look for `complete`.
setup_docker_clients() {
    mkdir -p "$prefix/bin" "$prefix/config/cli-plugins"
    ln -s "$prefix/conda/bin/docker" "$prefix/bin/"
    ln -s "$prefix/conda/bin/docker-compose" "$prefix/config/cli-plugins/"
    touch "$prefix/complete"
}

setup_promtool() { mv "$root/usr/bin/promtool" "$prefix"; }
setup_prometheus() { mv "$root/usr/bin/prometheus" "$prefix"; }
setup_docker_registry() { mv "$root/usr/bin/docker-registry" "$prefix"; }
setup_criu() { packaging/bundle-criu "$prefix"; }

setup_buildkit() {
    mkdir "$prefix"
    mv "$root"/usr/bin/{docker,docker-init,containerd,containerd-shim-runc-v2} "$root"/usr/sbin/{dockerd,docker-proxy} \
        "$root/usr/libexec/docker/cli-plugins/docker-buildx" "$prefix/"
}

setup_runtimes() {
    mkdir "$prefix"
    mv "$root/usr/sbin/dockerd" "$root"/usr/bin/{containerd,containerd-shim-runc-v2,podman,runsc} "$prefix/"
}

# The image of Prometheus' pod has no C library.
setup_kubernetes_programs() {
    install -D -t "$prefix/prometheus" "$root"/usr/bin/prometheus "$root"/usr/lib/*/libc.so.6
    cp "$root"/usr/lib/*/ld-linux-*.so.* "$prefix/prometheus/ld.so"
}

setup_bench_peers() {
    mv "$root"/usr/{bin/ctr,bin/etcd,sbin/nginx} "$prefix/bin/"
    mkdir -p /var/lib/nginx
    # Debian's docker CLI takes three times as long to start, which would count against Docker.
    ln -s "$tools/docker-clients/bin/docker" "$prefix/bin/"
}
