#!/bin/bash
# Usage: scenarios.sh SCENARIO... Runs in an empty directory. BOSSCTL is the program, and IMAGE is openssh.tar of .ci/tools.txt.
# shellcheck disable=SC2016 # the pod's shell expands the commands
set -euxo pipefail

bossctl() { command "$BOSSCTL" "$@"; }
ssh() { command ssh -F ssh_config "$@"; }
scp() { command scp -F ssh_config "$@"; }
sftp() { command sftp -F ssh_config -b - "$@"; }

# fails CODE TEXT COMMAND...
fails() {
    local code=0
    (set +x && "${@:3}") 2>errors || code=$?
    cat errors >&2
    [ "$code" = "$1" ] && grep -q "$2" errors
}

start_shell() {
    bossctl run -d --name box localhost/shell sleep 3000
}

start_openssh() {
    bossctl image import "$IMAGE"
    bossctl run -d --name box localhost/openssh sleep 3000
}

commands() {
    [ "$(bossctl ssh box hostname)" = box ]
    [ "$(ssh -o SetEnv=WORD=set 7@box_main.default.boss 'echo $WORD $(id -u)')" = "set 7" ]
    fails 3 complaint ssh box.boss 'echo complaint >&2; exit 3'
    [ "$(echo 'echo $((6 * 7))' | ssh -T box.boss)" = 42 ]
    [ "$(TERM=vt100 ssh -tt box.boss '[ -t 0 ] && echo $TERM')" = $'vt100\r' ]
    # More than the window of a channel.
    head -c 2500000 /dev/urandom >large
    ssh box.boss cat <large >echoed
    cmp large echoed
    fails 255 'does not exist' ssh missing.boss true

    # A command ends when its output is no longer read.
    local code=0
    timeout 30 ssh -F ssh_config box.boss 'while echo $$; do sleep 0.01; done' | head -n 1 >pid || code=$?
    [ "$code" = 141 ]
    bossctl exec box -- sh -c "while kill -0 $(<pid); do sleep 0.05; done"
}

jobs_outlive_the_connection() {
    # A disconnected exec is killed with its descendants. It starts last, so its end shows that the jobs have had their turn.
    local job='(trap "" HUP; exec sleep 701) & busybox setsid sleep 702 & echo up; sleep 700' client
    command ssh -F ssh_config -tt box.boss "$job" >session </dev/null &
    client=$!
    bossctl exec box -- sh -c 'until [ "$(busybox ps -o args | busybox grep -c "^sleep 70[012]")" = 3 ]; do sleep 0.05; done'
    kill "$client"
    bossctl exec box -- sh -c 'while busybox ps -o args | busybox grep -q "^sleep 700"; do sleep 0.05; done'
    command "$BOSSCTL" exec box -- sh -c 'trap "" HUP; exec sleep 703' &
    client=$!
    bossctl exec box -- sh -c 'until busybox ps -o args | busybox grep -q "^sleep 703"; do sleep 0.05; done'
    kill -KILL "$client"
    bossctl exec box -- sh -c 'while busybox ps -o args | busybox grep -q "^sleep 703"; do sleep 0.05; done'
    [ "$(bossctl exec box -- busybox ps -o args | grep -c '^sleep 70[12]')" = 2 ]
}

files() {
    mkdir -p 'tree/a b'
    cp data 'tree/a b/ü'
    : >tree/empty
    chmod 440 tree/empty
    touch -d @1000000000 tree/empty
    bossctl exec box -- busybox mkdir -m 777 /tmp
    scp -rp tree 7@box.boss:/tmp/copy
    scp -rp box.boss:/tmp/copy back
    diff -r tree back
    [ "$(stat -c '%a %Y' back/empty)" = "440 1000000000" ]
    fails 1 'Permission denied' scp data 7@box.boss:/etc/data

    head -c 1000 data >part
    sftp box.boss <<END
mkdir dir
put part dir/file
reput data dir/file
put part dir/moved
rename dir/file dir/moved
ln -s moved dir/link
ln dir/moved dir/hard
chown 7 dir/moved
df
get dir/link resumed
rm dir/link
END
    cmp data resumed
    [ "$(ssh box.boss 'echo ~/dir/* | busybox wc -w; busybox stat -c "%u %h" ~/dir/hard')" = $'2\n7 2' ]
}

ports() {
    ssh box.boss 'busybox nc -ll -p 7000 -e cat >/dev/null 2>&1 </dev/null &'
    until ssh -W localhost:7000 box.boss <data >echoed; do sleep 0.1; done
    cmp data echoed
    fails 255 'cannot forward to localhost:1' ssh -W localhost:1 box.boss
    fails 255 'use localhost' ssh -W box:7000 box.boss

    coproc ssh -o ExitOnForwardFailure=yes -L 127.0.0.1:7001:localhost:7000 box.boss 'echo ready; read line'
    local client=$!
    read -r line <&"${COPROC[0]}"
    exec 3<>/dev/tcp/127.0.0.1/7001
    echo forwarded >&3
    read -r line <&3
    [ "$line" = forwarded ]
    exec 3>&-
    echo >&"${COPROC[1]}"
    wait "$client"
}

# Follows `ports`, whose echo server it reaches through the client.
remote_ports() {
    local options=(-o ExitOnForwardFailure=yes -L 127.0.0.1:7002:localhost:7000)
    ssh "${options[@]}" -R 7003:127.0.0.1:7002 box.boss busybox nc 127.0.0.1 7003 <data >echoed
    cmp data echoed
    fails 0 'Allocated port' ssh -o LogLevel=INFO -R 0:127.0.0.1:7002 box.boss true
    fails 255 'in use' ssh "${options[@]}" -R 7000:127.0.0.1:7002 box.boss true
}

agent() {
    ssh-keygen -q -t ed25519 -N '' -C forwarded -f agent-key
    ssh-agent bash -ec 'ssh-add agent-key; ssh -F ssh_config -A box.boss "$0"' \
        'ssh-add -L >key.pub && ssh-add -T key.pub && cat key.pub && stat -c %a "${SSH_AUTH_SOCK%/*}"' >listed
    [ "$(<listed)" = "$(<agent-key.pub)"$'\n700' ]
    fails 2 'authentication agent' ssh box.boss ssh-add -l
    bossctl exec box -- sh -c 'while ls -d /tmp/ssh-*; do sleep 0.05; done'
}

permissions() {
    for subject in '/sh: OK' 'default sftp'; do
        until [[ "$(bossctl audit search --object box)" = *$subject* ]]; do sleep 0.1; done
    done
    (umask 077 && bossctl token create --user guest >token)
    # The paths in the file are relative to it.
    cp "$BOSS_CONFIG" "$BOSS_CONFIG.guest"
    bossctl --config "$BOSS_CONFIG.guest" login --token-file token
    fails 255 pods/exec bossctl --config "$BOSS_CONFIG.guest" ssh box true
}

wake() {
    bossctl run -d --name idle --idle 1s localhost/shell sleep 3000
    until [[ "$(bossctl get pod idle)" = *Idle* ]]; do sleep 0.1; done
    [ "$(ssh idle.boss hostname)" = idle ]
}

rsync_and_git() {
    export RSYNC_RSH="ssh -F $PWD/ssh_config" GIT_SSH_COMMAND="ssh -F $PWD/ssh_config"
    git init -q -b main project
    cp data project/
    ln -s data project/link
    git -C project add .
    git -C project -c user.name=test -c user.email=test@example.com commit -qm first
    rsync -a project box.boss:
    rsync -a box.boss:project/ synced
    diff -r --no-dereference project synced

    ssh box.boss git init -q -b main --bare origin
    git -C project push box.boss:origin main
    git clone box.boss:origin cloned
    cmp data cloned/data
    scp -O box.boss:project/data legacy
    cmp data legacy
}

# Prints the times of scp through bossctl and through OpenSSH's server, which runs in the same pod and listens on loopback.
benchmark() {
    bossctl image import "$IMAGE"
    bossctl run -d --name sshd --network host localhost/openssh sleep 3000
    ssh-keygen -q -t ed25519 -N '' -f key
    ssh sshd.boss 'mkdir -p .ssh /run/sshd && cat >.ssh/authorized_keys && echo sshd:x:99:99::/: >>/etc/passwd &&
        ssh-keygen -q -t ed25519 -N "" -f key' <key.pub
    bossctl exec -d sshd -- /usr/sbin/sshd -D -f /dev/null -h /root/key -o ListenAddress=127.0.0.1:2222 -o "Subsystem sftp internal-sftp"
    cat >>ssh_config <<END
Host openssh-aes
    Ciphers aes128-gcm@openssh.com
Host openssh*
    HostName 127.0.0.1
    Port 2222
    User root
    IdentityFile $PWD/key
    UserKnownHostsFile $PWD/known_hosts
    StrictHostKeyChecking accept-new
    ConnectionAttempts 10
END
    head -c "${BYTES:-1000000000}" /dev/urandom >large
    set +x
    for _ in 1 2 3; do
        for host in sshd.boss openssh openssh-aes; do
            TIMEFORMAT="$host upload %R s"
            time scp large "$host:large"
            TIMEFORMAT="$host download %R s"
            time scp "$host:large" copy
            cmp large copy
            rm copy
            bossctl exec sshd rm /root/large
        done
    done
    bossctl rm -f sshd
}

bossctl ssh --config >ssh_config
# More than one SFTP packet.
head -c 300000 /dev/urandom >data
for scenario; do "$scenario"; done
