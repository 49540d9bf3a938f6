# How the guest checks and waits, and what it asks of systemd and of pods.

# Seconds for anything to come about, on an emulated processor that is shared with others.
patience=150

# check SENTENCE COMMAND...
check() {
    "${@:2}" >/run/said 2>&1 || fail "$1"
    echo "ok      $1"
}

# soon SENTENCE COMMAND...: asks until it succeeds.
soon() {
    local deadline=$((SECONDS + patience))
    until "${@:2}" >/run/said 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "$1"
        sleep 0.5
    done
    echo "ok      $1"
}

# quietly COMMAND...: a step that has to succeed, and shows nothing by itself.
quietly() {
    "$@" >/run/said 2>&1 || fail "$*"
}

fail() {
    echo "FAILED  $1"
    cat /run/said
    journalctl --boot --no-pager --lines 40 --unit 'boss-*'
    timeout 20 bossctl get pods -o wide
    sync
    echo 'HOST: failed'
    exit 1
}

# is EXPECTED COMMAND...
is() {
    local got
    got=$("${@:2}")
    [ "$got" = "$1" ] || { echo "expected '$1', got '$got'" && return 1; }
}

# says PATTERN COMMAND...
says() {
    local got
    got=$("${@:2}")
    grep -q -E -- "$1" <<<"$got" || { echo "no '$1' in: $got" && return 1; }
}

# unit NAME PROPERTY
unit() { systemctl show --value --property "$2" "$1"; }

# logged NAME PRIORITY: what the program has said at exactly this level.
logged() { journalctl --boot --output cat "_SYSTEMD_UNIT=$1.service" "PRIORITY=$2"; }

# pod NAME PATH
pod() { bossctl get pod "$1" -o "jsonpath={$2}"; }

# write NAME: a config map.
write() { bossctl create -f - <<<"{apiVersion: boss.dev/v1, kind: ConfigMap, metadata: {name: $1}}"; }

is_ready() { is ok curl -sf http://127.0.0.1:7402/readyz; }

# Of all that runs in pods, and of their monitors.
pod_pids() { pgrep -d ' ' -x 'boss-monitor|boss-init|httpd'; }

# group NAME: the folder of a pod's control group.
group() { echo "/sys/fs/cgroup$(cut -d : -f 3 "/proc/$(pod "$1" '.status.containerStatuses[0].pid')/cgroup")"; }

# counter FILE KEY
counter() { sed -n "s/^$2 //p" "$1"; }

# stops_cleanly NAME: by itself, with exit code 0, and long before systemd would kill it.
stops_cleanly() {
    timeout 15 systemctl stop "$1" && is success unit "$1" Result && is 0 unit "$1" ExecMainStatus
}

# stays_down NAME CODE: "failed" is final; a unit that is started again is "activating".
stays_down() { is failed unit "$1" ActiveState && is "$2" unit "$1" ExecMainStatus; }

# A second network namespace stands for another machine.
plug_in_neighbour() {
    ip netns add neighbour &&
        ip link add neighbour type veth peer name wire netns neighbour &&
        ip address add 192.0.2.1/24 dev neighbour && ip link set neighbour up &&
        ip -n neighbour address add 192.0.2.2/24 dev wire && ip -n neighbour link set wire up
}

# serves PORT: to a neighbour, and to the machine itself.
serves() {
    is shell ip netns exec neighbour curl -sf --max-time 5 "http://192.0.2.1:$1/name" &&
        is shell curl -sf --max-time 5 "http://server-1:$1/name"
}

# next STEP WISH: goes on there after the next boot.
next() {
    echo "$1" >step
    sync step .
    echo "HOST: $2"
}
