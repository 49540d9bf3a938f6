# Sourced by `record` and `check`, in their own network, mount and UTS namespaces. `work` is an empty directory, and `programs`
# has the programs to run. The stored data has absolute paths, so both scripts see `work` at the same one.
ip link set lo up
hostname localhost
mount --bind "$work" /var/local
cd /var/local
mkdir programs bin home stored
# With another boot ID, the server would wait for the lease of the recorded agent before it accepts the new one.
echo 00000000-0000-4000-8000-000000000001 >boot_id
mount --bind boot_id /proc/sys/kernel/random/boot_id
mount --bind "$programs" programs
export PATH=/var/local/programs:/usr/sbin:/usr/bin:/sbin:/bin HOME=/var/local/home BOSS_DETECT_PROVIDERS=false
export BOSS_DEV_DIR=/var/local/stored/cluster BOSS_CONFIG=/var/local/stored/cluster/bossctl.toml

# The image has no programs, which keeps the fixture small and free of third-party code. Pods mount these instead.
cp /bin/busybox bin/
for applet in sh cat sleep stat readlink mkdir rm ln chmod chown test; do ln -s busybox "bin/$applet"; done
pod_options=(--volume /var/local/bin:/bin:ro --network none --pull never --stop-timeout 0)

print_objects() {
    local kinds=namespaces,configmaps,secrets,serviceaccounts,roles,rolebindings,resourcequotas,customresourcedefinitions
    kinds+=,databases,services,deployments,pods,persistentvolumeclaims,podsnapshots,storagesnapshots
    bossctl get "$kinds" --all-namespaces --output json
}
