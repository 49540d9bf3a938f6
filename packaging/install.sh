#!/bin/sh
# Downloads the archive of Boss for this machine, verifies its checksum, and installs or upgrades it.
# Only the last line runs anything, so that a truncated copy of this script changes nothing.
set -eu

# `make dist DOWNLOAD_URL=...` sets this.
default_url=''

usage() {
    cat <<END
Usage: install.sh [--url URL] [--prefix DIR]

  --url URL     The directory with SHA256SUMS and the archives (BOSS_DOWNLOAD_URL${default_url:+; default $default_url})
  --prefix DIR  Where to install (default /usr/local)
END
}

fail() { printf 'error: %s\n' "$1" >&2 && exit "${2:-1}"; }

parse_arguments() {
    url=${BOSS_DOWNLOAD_URL:-$default_url}
    prefix=/usr/local
    while [ $# -gt 0 ]; do
        case $1 in
        --url=?*) url=${1#*=} ;;
        --prefix=?*) prefix=${1#*=} ;;
        --url | --prefix)
            [ -n "${2:-}" ] || fail "$1 needs a value; see --help" 2
            if [ "$1" = --url ]; then url=$2; else prefix=$2; fi
            shift
            ;;
        --static) echo "install.sh: there is no static archive, so the programs need glibc 2.34 or later" >&2 ;;
        -h | --help) usage && exit ;;
        *) fail "unknown argument $1; see --help" 2 ;;
        esac
        shift
    done
    [ -n "$url" ] || fail "no download location is set: pass --url, or set BOSS_DOWNLOAD_URL" 2
    case $prefix in /*) ;; *) prefix=$PWD/$prefix ;; esac
}

# Messages omit the URL, which may contain a password.
download() {
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --proto-redir "=https,${url%%:*}" --retry 3 \
            --connect-timeout 30 --speed-time 60 --output "$work/$1" --url "${url%/}/$1"
    elif command -v wget >/dev/null; then
        # The wget of Debian's BusyBox crashes with a timeout option.
        wget -q -O "$work/$1" -- "${url%/}/$1"
    else
        fail "curl is missing: install it, or wget"
    fi || fail "cannot download $1: check the URL and the network; behind a proxy, use sudo -E"
}

fetch_archive() {
    platform=$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
    # Under Rosetta, uname reports the emulated CPU.
    [ "$platform" != darwin-amd64 ] || [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" != 1 ] || platform=darwin-arm64
    download SHA256SUMS
    grep -Eq '^[0-9a-f]{64} ' "$work/SHA256SUMS" || fail "SHA256SUMS contains no checksums: check the URL"
    grep -Ex "[0-9a-f]{64}  boss-[0-9][0-9A-Za-z.+-]*-$platform\.tar\.gz" "$work/SHA256SUMS" >"$work/entry" ||
        fail "this release has no archive for $platform: see the supported platforms in docs/get-started/install.md"
    [ "$(wc -l <"$work/entry")" -eq 1 ] || fail "SHA256SUMS lists several archives for $platform: use the URL of one release"
    case $platform in darwin-*) set -- shasum -a 256 ;; *) set -- sha256sum ;; esac
    for tool in "$1" tar gzip find; do
        command -v "$tool" >/dev/null || fail "$tool is missing: install it"
    done
    read -r expected archive <"$work/entry"
    download "$archive"
    [ "$("$@" <"$work/$archive")" = "$expected  -" ] ||
        fail "the checksum of $archive does not match SHA256SUMS: try again, or use another URL"
}

# for_each_path FUNCTION: calls it with $path, $target, $new and $old set, until it fails.
for_each_path() {
    while read -r path; do
        target=$prefix/$path
        new=$target.new-$$
        old=$target.old-$$
        "$1" || return
    done <"$work/paths"
}

# A copy gets the SELinux label of its directory, unlike a moved file.
stage() { mkdir -p "${target%/*}" && cp -R "$work/files/$path" "$new"; }

# A running program can be replaced by a rename, but not overwritten.
replace() {
    if [ -d "$target" ]; then
        [ -d "$new" ] && mv "$target" "$old" || return
    elif [ -e "$target" ]; then
        ln "$target" "$old" || return
    fi
    mv -f "$new" "$target"
}

roll_back() {
    [ -e "$new" ] || rm -rf "$target"
    [ -e "$target" ] || [ ! -e "$old" ] || mv "$old" "$target"
}

discard_copies() { rm -rf "$new" "$old" || true; }

install_archive() {
    mkdir "$work/files"
    tar -xzf "$work/$archive" -C "$work/files" --strip-components=1 --no-same-owner ||
        fail "cannot unpack $archive: free space in ${work%/*}, or set TMPDIR"
    # Boss's own directories are replaced whole, which removes the files of earlier releases.
    (cd "$work/files" && find . \( -path './libexec/*' -o -path './share/doc/*' -o ! -type d \) -prune -print) |
        sort >"$work/paths"
    for_each_path stage || fail "cannot write to $prefix: use sudo, free disk space, or pass another --prefix"
    version=$("$prefix/bin/bossctl.new-$$" --version) ||
        fail "the programs do not run on this machine: on Linux they need glibc 2.34 or later and libgcc_s, and $prefix must not be mounted noexec"
    trap '' HUP INT TERM
    if ! for_each_path replace; then
        failed=$prefix/${path#./}
        for_each_path roll_back
        fail "cannot replace $failed, so nothing was installed: remove it, and try again"
    fi
}

run_installer() {
    parse_arguments "$@"
    if [ "$prefix" = /usr/local ] && [ -e /usr/bin/bossctl ]; then
        fail "Boss is installed in /usr/bin: upgrade its packages with apt or dnf, or remove them first"
    fi
    umask 022
    work=$(mktemp -d)
    : >"$work/paths"
    trap 'for_each_path discard_copies; rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    fetch_archive
    install_archive
    echo "Installed Boss ${version#* } in $prefix."
    case :$PATH: in *:"$prefix/bin":*) ;; *) echo "Add $prefix/bin to your PATH." ;; esac
    if [ "${platform%-*}" = darwin ]; then
        echo "To connect to a cluster: $prefix/bin/bossctl context --help"
    elif [ -d /etc/boss ]; then
        echo "To run the new programs: sudo $prefix/bin/bossctl cluster up --restart"
    else
        echo "To start a cluster: sudo $prefix/bin/bossctl cluster up"
    fi
}

{ run_installer "$@"; }
