# Runs Kubernetes from the current directory, as PID 1 of new PID and mount namespaces: killing it ends every container.
# Arguments: api, control-plane or node; the cgroup for pods; image archives to import.
set -eu
parts=$1 cgroup=$2
shift 2
here=$PWD
run() { "$@" >"$1.log" 2>&1 & }

# kube-apiserver waits long after a refused connection, which would count against its start time.
run etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
until (: </dev/tcp/127.0.0.1/2379) 2>/dev/null; do sleep 0.01; done
gates=WatchList=true
# etcd 3.4 cannot report progress on request, which streaming lists need.
[[ $(etcd --version) != *"Version: 3.4"* ]] || gates=WatchList=false
run kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 192.0.2.1 \
    --endpoint-reconciler-type none --service-cluster-ip-range 10.207.0.0/16 --feature-gates $gates \
    --tls-cert-file server.crt --tls-private-key-file server.key --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file server.crt \
    --service-account-signing-key-file server.key --allow-privileged

if [ "$parts" != api ]; then
    until kubectl --kubeconfig kubeconfig --cache-dir cache get --raw /readyz >/dev/null 2>&1; do sleep 0.1; done
    # With the default of 20 and 50 requests a second, a benchmark would measure only those limits.
    common=(--kubeconfig kubeconfig --secure-port 0 --leader-elect=false --kube-api-qps 5000 --kube-api-burst 5000)
    run kube-scheduler "${common[@]}"
    run kube-controller-manager "${common[@]}" --root-ca-file ca.crt --flex-volume-plugin-dir "$here/flex" \
        --node-monitor-grace-period 1h
fi

if [ "$parts" = node ]; then
    for directory in /run /var/lib /var/log; do mount -t tmpfs tmpfs $directory; done
    mount --make-rshared /
    # The kubelet sets these for the whole machine unless they already have its values, so it is shown copies.
    while read -r name value; do
        echo "$value" >"/run/${name//\//-}"
        mount --bind "/run/${name//\//-}" "/proc/sys/$name"
    done <<END
kernel/keys/root_maxbytes 25000000
kernel/keys/root_maxkeys 1000000
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
vm/panic_on_oom 0
END
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then trees=(/sys/fs/cgroup/); else trees=(/sys/fs/cgroup/*/); fi
    mkdir -p "${trees[@]/%/$cgroup}" cni pause/root/bin

    cp /bin/busybox pause/root/bin/sleep
    tar -c -C pause/root -f pause/layer.tar bin
    layer=$(sha256sum pause/layer.tar | cut -d ' ' -f 1)
    cat >pause/config.json <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)", "config": {"Cmd": ["/bin/sleep", "86400"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]}}
END
    echo '[{"RepoTags": ["localhost/pause:latest"], "Config": "config.json", "Layers": ["layer.tar"]}]' >pause/manifest.json
    tar -c -C pause -f pause.tar manifest.json config.json layer.tar

    cat >cni/pods.conf <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
END
    cat >containerd.toml <<END
version = 2
root = "$here/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$here/cni" }
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "localhost/pause:latest"
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 192.0.2.1
cgroupRoot: /$cgroup
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
evictionHard: {memory.available: 1Mi}
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 0
resolvConf: ""
volumePluginDir: $here/flex
END
    run containerd --config containerd.toml
    for archive in pause.tar "$@"; do ctr --connect-timeout 60s --namespace k8s.io images import "$archive"; done
    run kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$here/kubelet" --hostname-override node-1 \
        --node-ip 192.0.2.1
fi
wait
