# Assertion and polling helpers of the package tests. The caller sets $work, and may define `explain` for failures.

# The timeout of every wait, in seconds. It allows for a busy machine.
timeout_seconds=${TIMEOUT_SECONDS:-120}

fail() {
    echo "FAILED  $1"
    cat "$work/output"
    ! declare -F explain >/dev/null || explain
    exit 1
}

# quietly COMMAND...: a step that must succeed. Its output is in $work/output.
quietly() { "$@" >"$work/output" 2>&1 || fail "$*"; }

# check DESCRIPTION COMMAND...
check() {
    "${@:2}" >"$work/output" 2>&1 || fail "$1"
    echo "ok      $1"
}

# eventually DESCRIPTION COMMAND...: retries until the command succeeds.
eventually() {
    local deadline=$((SECONDS + timeout_seconds))
    until "${@:2}" >"$work/output" 2>&1; do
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

# prints PATTERN COMMAND...
prints() {
    local got
    got=$("${@:2}") && grep -q -E -- "$1" <<<"$got" || { echo "no '$1' in: $got" && return 1; }
}

# make_shell_image FILE: builds the image localhost/shell, so that no registry is needed.
make_shell_image() {
    mkdir -p "$work/shell/bin" "$work/shell/tmp"
    cp /bin/busybox "$work/shell/bin/"
    for applet in sh cat echo sleep timeout httpd wget; do ln -s busybox "$work/shell/bin/$applet"; done
    python3 "$source/packaging/image.py" --level 1 --architecture "$(dpkg --print-architecture)" \
        "$work/shell" localhost/shell:latest "$1" sh
}
