# The sources of .ci/tools.txt, for .ci/install.

# fetch PATH SOURCE PACKAGE... downloads the packages of a row into tools/PATH. Debian packages are unpacked into $root.
fetch() {
    local directory=$tools/$1 source=$2
    shift 2
    case $source in
    conda) micromamba create --quiet --yes --prefix "$directory" --override-channels --channel conda-forge "$@" ;;
    pypi) fetch_pypi "$directory" "$@" ;;
    manual) fetch_pinned "$directory" "$@" ;;
    npm) run_npm install --prefix "$directory" --silent --no-audit --no-fund "$@" ;;
    # These tools run once for a release, so optimizing them would take longer than it saves.
    cargo) CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off cargo install --locked --root "$directory" "$@" ;;
    debian) update_apt; unpack_debs host_apt "$@" ;;
    debian/*) fetch_from_suite "${source#*/}" "$@" ;;
    image) unpack_with_dependencies "$@" ;;
    wheels) wheels=("$@") ;;
    files | host | needs) ;;
    *) fail "$tool cannot have the source $source: see .ci/tools.txt" ;;
    esac
}

run_npm() { PATH=$tools/clients/current/bin:$PATH npm "$@"; }

fetch_pypi() {
    local python=$prefix/python/bin/python
    if [ ! -d "$prefix/python/conda-meta" ]; then
        install_host_packages ensurepip:python3-venv
        python=python3
    fi
    "$python" -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
}

pinned_by() { sed -n 's/^pip install //p' "$1" | tr -d "'" | tr ' ' '\n'; }

# fetch_pinned DIRECTORY PAGE EXCLUDED_PACKAGE...
fetch_pinned() {
    local uv=$prefix/python/bin/uv
    "$uv" venv --quiet --python "$prefix/python/bin/python" "$1"
    pinned_by "$2" >"$1/pinned"
    [ -s "$1/pinned" ] || fail "$2 has no line that starts with \`pip install\`"
    printf '%s\n' "${@:3}" >"$work/excludes"
    "$uv" pip install --quiet --python "$1" --requirement "$1/pinned" --excludes "$work/excludes"
}

# apt fails instead of waiting for its own locks.
with_apt_lock() { mkdir -p "$state" && flock "$state/apt.lock" "$@"; }

host_apt() { with_apt_lock apt-get -qq -o APT::Sandbox::User=root "$@"; }

update_apt() {
    [ "$EUID" != 0 ] || [ -e "$scratch/apt-updated" ] || with_apt_lock apt-get update -qq
    touch "$scratch/apt-updated"
}

# is_on_host [CHECK:]PACKAGE
is_on_host() {
    case $1 in
    ensurepip:*) python3 -c 'import ensurepip' 2>/dev/null ;;
    /*) [ -s "${1%%:*}" ] ;;
    *:*) has_command "${1%%:*}" ;;
    # Without dpkg, the package cannot be checked or installed.
    *) ! has_command dpkg-query || [ "$(dpkg-query --show --showformat "\${db:Status-Status}" "$1" 2>/dev/null)" = installed ] ;;
    esac
}

install_host_packages() {
    local package missing=()
    for package; do is_on_host "$package" || missing+=("${package#*:}"); done
    [ ${#missing[@]} != 0 ] || return 0
    if [ "$EUID" != 0 ] || ! has_command apt-get; then
        fail "Packages are missing. On Debian: sudo apt-get install ${missing[*]}"
    fi
    echo "Installing with apt: ${missing[*]}"
    update_apt
    DEBIAN_FRONTEND=noninteractive with_apt_lock apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

# unpack_debs APT_FUNCTION PACKAGE...
unpack_debs() {
    (cd "$work" && "$1" download "${@:2}")
    for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$root"; done
    rm "$work"/*.deb
}

# apt with a state of its own, so that the host's sources stay as they are.
suite_apt() {
    apt-get -qq -o APT::Sandbox::User=root -o Dir::State::lists="$work/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$work" \
        -o Dir::Etc::sourcelist="$work/sources.list" -o Dir::Etc::sourceparts=- -o Acquire::Languages=none "$@"
}

fetch_from_suite() {
    mkdir -p "$work/lists/partial"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $1 main" >"$work/sources.list"
    suite_apt update
    unpack_debs suite_apt "${@:2}"
}

unpack_with_dependencies() {
    update_apt
    mkdir -p "$work/debs/partial"
    # With an empty status file, apt downloads every dependency.
    host_apt install --download-only --no-install-recommends -o Debug::NoLocking=true -o Dir::State::status=/dev/null \
        -o Dir::Cache::archives="$work/debs" -o Dir::Cache::pkgcache= base-files base-passwd coreutils dash libc-bin "$@" >/dev/null
    for package in "$work"/debs/*.deb; do
        # Only the packages' scripts need Perl.
        case ${package##*/} in perl* | libperl*) continue ;; esac
        dpkg-deb --fsys-tarfile "$package" | tar -x -C "$root" --keep-directory-symlink --exclude=gconv \
            --exclude=./usr/share/doc --exclude=./usr/share/info --exclude=./usr/share/locale --exclude=./usr/share/man
    done
    # The maintainer scripts, which are not run, would create these files.
    cp "$root/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
    cp "$root/usr/share/base-passwd/group.master" "$root/etc/group"
}
