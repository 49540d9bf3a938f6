# Machines for tests: each is a fresh Debian root with systemd as its pid 1, in namespaces and cgroups of its own. They
# share an isolated bridge. The caller has its own network and mount namespaces, and sets $work and $debian.

machines=()
cgroup_name=boss-dist-$$

# Prints "DIRECTORY TYPE OPTIONS" for each cgroup hierarchy of this machine that systemd or Boss uses.
hierarchies() {
    awk '$3 ~ /^cgroup2?$/ && $4 !~ /cpuset/ { print $2, $3, $4 }' /proc/self/mounts
}

# cgroup_of NAME DIRECTORY TYPE OPTIONS. On v1 the cgroup is below the caller's, so the caller's limits apply. On v2 it
# is at the root, because no controllers are available below the caller's.
cgroup_of() {
    local own=
    if [ "$3" = cgroup ]; then
        own=$(awk -F : -v options=",$4," '$2 != "" && index(options, "," $2 ",") { print $3 }' /proc/self/cgroup)
    fi
    echo "$2${own%/}/$cgroup_name-$1"
}

make_bridge() {
    ip link set lo up
    ip link add lan type bridge
    ip address add 10.77.0.254/24 dev lan
    ip link set lan up
}

# create NAME NUMBER: its address is 10.77.0.NUMBER, and the user ann may use sudo.
create() {
    local root=$work/$1
    mkdir "$root"
    tar -C "$root" -xf "$debian" --exclude='./dev/*'
    echo "$1" >"$root/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$1" >"$root/etc/hosts"
    : >"$root/etc/resolv.conf"
    echo "$2" >"$work/$1.number"
    machines+=("$1")
    boot "$1"
}

boot() {
    local group number
    number=$(cat "$work/$1.number")
    (
        while read -r hierarchy; do
            # shellcheck disable=SC2086 # three words
            group=$(cgroup_of "$1" $hierarchy)
            mkdir -p "$group"
            echo $BASHPID >"$group/cgroup.procs"
        done < <(hierarchies)
        exec unshare --pid --fork --kill-child --mount --net --uts --ipc --cgroup \
            bash -c "set -eu; $(declare -f start_init); start_init \"\$@\"" - "$work/$1" "$(hierarchies)"
    ) </dev/null >>"$work/$1.log" 2>&1 &
    echo $! >"$work/$1.pid"
    eventually "$1 boots" is_booted "$1"
    ip link add "to-$1" master lan up type veth peer name eth0 netns "$(init_of "$1")"
    quietly on "$1" "ip address add 10.77.0.$number/24 dev eth0 && ip link set eth0 up && ip route add default via 10.77.0.254"
}

# Runs as pid 1. Kernel settings that are shared with the host are read-only, as in any container.
start_init() {
    mount --bind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    for directory in proc/sys/{net,kernel,fs/mqueue}; do mount --bind "$directory" "$directory"; done
    for setting in proc/sys/kernel/*; do
        case ${setting##*/} in
        # CRIU restores these, which belong to namespaces.
        ns_last_pid | hostname | domainname | auto_msgmni | msg* | sem* | shm*) ;;
        *) mount --bind -o ro "$setting" "$setting" ;;
        esac
    done
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sysfs sys
    grep -q '^/sys/fs/cgroup ' <<<"$2" || mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    while read -r directory type options; do
        mkdir -p ".$directory"
        # The mount options of cgroup v2 are global, and a mount from a cgroup namespace does not change them.
        mount -t "$type" -o "$options" "$type" ".$directory"
    done <<<"$2"
    mount -t tmpfs -o mode=755 tmpfs dev
    for device in null zero full random urandom tty; do cp -a /dev/$device dev/; done
    # For lazily loaded images. The kernel picks any free loop device, and creates its file only in the host's /dev.
    cp -a /dev/fuse /dev/loop-control dev/
    local loops=(/sys/block/loop*)
    for number in $(seq 0 $((${#loops[@]} + 16))); do mknod -m 600 "dev/loop$number" b 7 "$number"; done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    pivot_root . mnt
    umount --lazy /mnt
    # The systemd of Debian 13 needs these arguments on a host with cgroup v1.
    local legacy=(systemd.unified_cgroup_hierarchy=0 SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1)
    [ ! -e /sys/fs/cgroup/cgroup.controllers ] || legacy=()
    exec env -i container=boss-test /lib/systemd/systemd "${legacy[@]}"
}

init_of() { pgrep -P "$(cat "$work/$1.pid")"; }

# Before pid 1 is systemd, its root is still the host's.
is_booted() {
    [ "$(cat "/proc/$(init_of "$1")/comm")" = systemd ] && prints '^(running|degraded)$' on "$1" 'systemctl is-system-running || true'
}

# on NAME COMMAND: runs the command as root.
on() {
    nsenter --target "$(init_of "$1")" --pid --mount --net --uts --ipc --cgroup --root --wd \
        /usr/bin/env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive /bin/bash -c "$2"
}

# as_ann NAME COMMAND: runs the command as the user ann, in that user's home directory.
as_ann() { on "$1" "runuser --login ann --command $(printf %q "$2")"; }

# Stops all units in their order, as a reboot does.
power_off() {
    local unshare
    unshare=$(cat "$work/$1.pid")
    kill -RTMIN+4 "$(init_of "$1")"
    eventually "$1 shuts down" test ! -e "/proc/$unshare/cwd"
    wait "$unshare" || true
    ip link delete "to-$1" 2>/dev/null || true
    remove_cgroups "$1"
}

remove_cgroups() {
    local group
    while read -r hierarchy; do
        # shellcheck disable=SC2086 # three words
        group=$(cgroup_of "$1" $hierarchy)
        [ ! -d "$group" ] || find "$group" -depth -type d -delete
    done < <(hierarchies)
}

destroy_machines() {
    for name in "${machines[@]}"; do
        # unshare exits once the machine's last process has exited.
        init=$(init_of "$name") && kill -KILL "$init"
        wait "$(cat "$work/$name.pid")" 2>/dev/null
        remove_cgroups "$name"
    done
}
