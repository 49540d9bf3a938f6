# How the tests of the packages check and wait. The caller sets $work, and may define `explain` for failures.

# Seconds for anything to come about on a busy machine.
patience=120

fail() {
    echo "FAILED  $1"
    cat "$work/said"
    ! declare -F explain >/dev/null || explain
    exit 1
}

# quietly COMMAND...: a step that has to succeed. Its output is in $work/said.
quietly() { "$@" >"$work/said" 2>&1 || fail "$*"; }

# check SENTENCE COMMAND...
check() {
    "${@:2}" >"$work/said" 2>&1 || fail "$1"
    echo "ok      $1"
}

# soon SENTENCE COMMAND...: asks until it succeeds.
soon() {
    local deadline=$((SECONDS + patience))
    until "${@:2}" >"$work/said" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$1"
        sleep 0.3
    done
    echo "ok      $1"
}

# is EXPECTED COMMAND...
is() {
    local got
    got=$("${@:2}") && [ "$got" = "$1" ] || { echo "expected '$1', got '$got'" && return 1; }
}

# says PATTERN COMMAND...
says() {
    local got
    got=$("${@:2}") && grep -q -E -- "$1" <<<"$got" || { echo "no '$1' in: $got" && return 1; }
}

# make_shell_image FILE: localhost/shell, which no registry has to serve.
make_shell_image() {
    mkdir -p "$work/shell/bin" "$work/shell/tmp"
    cp /bin/busybox "$work/shell/bin/"
    for applet in sh cat echo sleep timeout httpd wget; do ln -s busybox "$work/shell/bin/$applet"; done
    python3 "$source/packaging/image.py" --level 1 --architecture "$(dpkg --print-architecture)" \
        "$work/shell" localhost/shell:latest "$1" sh
}
