# The container images of the tests, for .ci/install. Each function completes the root file system in $root, and saves it.

# save_image COMMAND [SETTING] writes $root to $prefix as `docker save` would. NAME.tar is the image localhost/NAME.
save_image() {
    tar -c -C "$root" --numeric-owner -f "$work/layer.tar" .
    layer=$(sha256sum <"$work/layer.tar" | cut -d ' ' -f 1)
    cat >"$work/config.json" <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]},
 "config": {"Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], "Cmd": $1${2:+, $2}}}
END
    echo '[{"Config": "config.json", "RepoTags": ["localhost/'"${tool%.tar}"':latest"], "Layers": ["layer.tar"]}]' >"$work/manifest.json"
    tar -c -C "$work" -f "$prefix" manifest.json config.json layer.tar
}

python_version() { readlink "$root/usr/bin/python3" | sed 's/^python//'; }

# pip_wheels SUBCOMMAND OPTION... runs pip on the tool's wheels, for the Python of the image.
pip_wheels() {
    "$tools/clients/python/bin/pip" "$@" --quiet --disable-pip-version-check --only-binary :all: \
        --python-version "$(python_version)" "${wheels[@]}"
}

setup_python_tar() { save_image '["python3"]'; }

# The programs that SSH clients start in a sandbox, and OpenSSH's server to compare with.
setup_openssh_tar() { save_image '["bash"]'; }

setup_servers_tar() {
    mkdir -p "$root"/{run,var/lib/nginx,var/log/nginx,var/www/html}
    cp "$root/usr/share/nginx/html/index.html" "$root/var/www/html/"
    ln -s ../sites-available/default "$root/etc/nginx/sites-enabled/"
    ln -s /dev/stdout "$root/var/log/nginx/access.log"
    ln -s /dev/stderr "$root/var/log/nginx/error.log"
    save_image '["nginx", "-g", "daemon off;"]'
}

# The base of a SWE-bench task.
setup_git_tar() {
    mkdir -p "$root/mnt"
    save_image '["bash"]'
}

# Jupyter kernels, and the programs that Harbor and Inspect's self-check use.
setup_jupyter_tar() {
    # Debian's adduser needs Perl. The name of the user is the last argument.
    printf '#!/bin/bash\nexec /usr/sbin/useradd "%s"\n' "\${@: -1}" >"$root/usr/sbin/adduser"
    chmod +x "$root/usr/sbin/adduser"
    pip_wheels install --no-compile --target "$root/usr/local/lib/python$(python_version)/dist-packages"
    mkdir -p "$root/usr/share/jupyter/kernels/bash"
    echo '{"argv": ["python3", "-m", "bash_kernel", "-f", "{connection_file}"], "display_name": "Bash", "language": "bash"}' \
        >"$root/usr/share/jupyter/kernels/bash/kernel.json"
    save_image '["python3"]'
}

# The clients that must work through the credential proxy, and nginx as their server and as its baseline.
setup_https_tar() {
    cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
    rm -rf "$root"/usr/lib/jvm/*/jmods
    ln -s ../lib/jvm/default-java/bin/java "$root/usr/bin/java"
    for type in auth account password session session-noninteractive; do
        echo "${type%-*} required pam_permit.so" >"$root/etc/pam.d/common-$type"
    done
    mkdir -p "$root"/var/{lib,log}/nginx
    save_image '["sh"]'
}

setup_kopf_tar() {
    pip_wheels install --target "$root/usr/lib/python3/dist-packages"
    save_image '["python3"]'
}

# Replaces python:3.12 and PyPI for OpenEnv's server, and for the agent that verifiers installs in each sandbox.
setup_frameworks_tar() {
    version=$(python_version)
    rm "$root/usr/lib/python$version/EXTERNALLY-MANAGED"
    # Only OpenEnv's web interface needs Gradio, which would double the size.
    echo gradio >"$work/excludes"
    "$tools/frameworks/python/bin/uv" pip install --quiet --only-binary :all: --excludes "$work/excludes" \
        --python "$tools/frameworks/python/bin/python" --python-version "$version" \
        --target "$root/usr/local/lib/python$version/dist-packages" --requirement "$tools/frameworks/openenv/pinned"
    pip_wheels download --dest "$root/wheels"
    printf '[install]\nno-index = true\nno-deps = true\nfind-links = /wheels\n' >"$root/etc/pip.conf"
    echo 'export UV_FIND_LINKS=/wheels UV_DEFAULT_INDEX=file:///wheels' >"$root/etc/profile"
    # Otherwise, each episode spends most of its time compiling these modules.
    env -u PYTHONDONTWRITEBYTECODE chroot "$root" /usr/bin/python3 -c 'import encodings.idna, json, subprocess, typing, urllib.request'
    save_image '["python3"]'
}

# Docker in Docker. Like docker:dind, it declares a volume for Docker's data.
setup_dind_tar() {
    ln -s iptables-nft "$root/usr/sbin/iptables"
    ln -s ip6tables-nft "$root/usr/sbin/ip6tables"
    cp "$tools"/buildkit/{containerd,containerd-shim-runc-v2,docker,docker-proxy,dockerd} "$root/usr/bin/"
    install -D -t "$root/usr/libexec/docker/cli-plugins" "$tools"/{buildkit/docker-buildx,docker-clients/conda/bin/docker-compose}
    save_image '["dockerd"]' '"Volumes": {"/var/lib/docker": {}}'
}
