# Usage: opening-example.sh README CRIU PROGRAMS, in an empty directory and a new network namespace. Runs the commands of
# the README's first `sh` block on two nodes, with a container in place of the microVM, and checks the effect of each.
set -euo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
export PATH=$3:$(dirname "$2"):/usr/sbin:/usr/bin:/sbin:/bin BOSS_DETECT_PROVIDERS=false
export BOSS_DEV_DIR=$PWD/dev BOSS_CONFIG=$PWD/dev/bossctl.toml
mapfile -t commands < <(awk '/^```sh$/ { inside = 1; next } inside && /^```$/ { exit } inside && /^[^#]/' "$1")
next=0

# Runs the README's next command, which must be this subcommand of bossctl, and saves its output in `printed`.
run_next() {
    local command=${commands[next++]/ --class microvm/}
    echo "$SECONDS s: $command" >&2
    [[ $command == "bossctl $1 "* ]] && printed=$(eval "$command")
}
expect() { [ "$1" = "$2" ] || { printf 'expected: %s\nbut got: %s\n' "$2" "$1" >&2; return 1; }; }
node_of_agent() { bossctl get pod agent -o json | grep '"nodeName"'; }
# A restart would lose this process, which is not the container's command.
expect_same_process() { expect "$(bossctl exec agent -- sh -c 'cat /proc/$(cat /pid)/comm')" tail; }

ip link set lo up
bossctl dev init --servers 1 --nodes 2
# Long election timeouts, for busy hosts.
sed -i 's/^profile = .*/profile = "slow-disk"/' dev/servers/1/server.toml
trap 'bossctl dev down' EXIT
bossctl dev up --detach --no-context

mkdir app
cd app
cp /bin/busybox .
printf only-for-tests >openai.key
cat >Dockerfile <<'END'
FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && echo built >/built"]
CMD ["sh", "-c", "echo key=$OPENAI_API_KEY"]
END

run_next build
expect "$printed" app
run_next run
expect "$printed" agent
run_next ssh <<<'cat /built; echo edited >/notes'
expect "$printed" built

run_next fork
expect "$(sort -u <<<"$printed" | wc -l)" 10
for fork in $printed; do expect "$(bossctl exec "$fork" -- cat /notes)" edited; done
bossctl rm --force $printed

bossctl exec agent -- sh -c 'setsid tail -f /dev/null </dev/null >/dev/null 2>&1 & echo $! >/pid'
source_node=$(node_of_agent)
run_next move
[ "$(node_of_agent)" != "$source_node" ]
expect_same_process
run_next suspend
[[ $(bossctl get pod agent) == *Hibernated* ]]
expect_same_process

run_next secret
[[ $(bossctl get secret openai -o json) == *"$(base64 openai.key)"* ]]
run_next run
[[ $printed == key=?* && $printed != *only-for-tests* ]]
expect "$next" "${#commands[@]}"
