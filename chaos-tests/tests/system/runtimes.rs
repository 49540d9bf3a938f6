//! Tests Docker, gVisor and runc containers on a cluster, and native containers with GPUs or a
//! directory as root file system.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::{fs, os::unix::net::UnixStream, path::Path, process::Command};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    manifests, net,
    process::Process,
    requirements, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use nix::sys::signal::Signal;

const IMAGE: &str = "localhost/shell";

/// A pod that serves a ConfigMap's file as a non-root user.
const SERVER: &str = "apiVersion: boss.dev/v1
kind: Pod
metadata: {name: web-CLASS}
spec:
  runtimeClassName: CLASS
  network: {mode: nat}
  securityContext: {runAsUser: 1000, runAsGroup: 2000}
  volumes: [{name: page, configMap: {name: page}}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [busybox, httpd, -f, -p, '8080', -h, /www]
    securityContext: {readOnlyRootFilesystem: true}
    volumeMounts: [{name: page, mountPath: /www/index.html, subPath: text}]
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}
";
const SHARED: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {text: served}
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: runc}
handler: runc
";

/// A script that prints the name of each privileged operation that succeeds.
const PRIVILEGED_OPERATIONS: &str = "busybox unshare -U true && echo unshare
busybox mount -t tmpfs none /etc && echo mount
busybox mknod /dev/own c 10 229 && busybox head -c 0 /dev/own && echo device
(echo own >/proc/sys/kernel/domainname) && echo sysctl
busybox touch -c /dev/.boss-guest && [ -e /dev/.boss-guest ] && echo agent
busybox grep CapEff /proc/self/status";

async fn apply(bossctl: &Bossctl, manifest: &str) {
    let output = bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

async fn wait_until_healthy(cluster: &Cluster, names: &[&str]) {
    let poll = async || {
        let node = cluster.admin().get::<v1::Node>("", cluster.node_name(0)).await;
        let status = node.ok().and_then(|node| node.status).unwrap_or_default();
        let mut providers = status.runtime_capabilities.unwrap_or_default().providers;
        providers.retain(|provider| {
            names.contains(&&*provider.name)
                && !(provider.healthy && provider.network_modes.len() == 3)
        });
        let reasons: Vec<_> =
            providers.iter().map(|provider| (&provider.name, &provider.reason)).collect();
        wait::holds(reasons.is_empty(), format!("{reasons:?}"))
    };
    cluster.wait("the providers have passed their self-tests", poll).await;
}

#[test]
fn docker_gvisor_and_runc_run_pods_with_the_same_network_volumes_and_guards() {
    if !requirements::are_met(&[]) {
        return;
    }
    for program in ["dockerd", "runsc", "runc"] {
        if Command::new(program).arg("--version").output().is_err() {
            return boss_base::skip::missing(format!("{program} is not installed"));
        }
    }
    net::in_new_namespaces(async || check_all_runtimes().await)
        .expect("root can create a network namespace");
}

async fn check_all_runtimes() {
    let spec = Spec {
        servers: 1,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let mut cluster = Cluster::prepare(spec);
    // Use a separate temporary directory, because Docker's Unix socket paths must be short.
    let dir = tempfile::tempdir().unwrap();
    let script = manifests::examples().join("../../.ci/container-daemon");
    let daemon = Process::spawn(Command::new(script).arg("docker").arg(dir.path())).unwrap();
    let socket = dir.path().join("socket");
    cluster.wait("Docker listens", async || UnixStream::connect(&socket)).await;
    cluster.configure_nodes(&format!(
        "[providers.docker]\nsocket = {socket:?}\n[providers.runsc]\n[providers.oci.runc]\n"
    ));
    shell_image::preload(cluster.layout()).unwrap();
    cluster.isolate_machines(spec.placement).await;
    let cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    apply(&bossctl, SHARED).await;
    wait_until_healthy(&cluster, &["docker", "runsc", "runc"]).await;

    for class in ["docker", "gvisor", "runc"] {
        apply(&bossctl, &SERVER.replace("CLASS", class)).await;
        let name = format!("web-{class}");
        bossctl
            .succeed(&["wait", "--for=condition=Ready", "--timeout=2m", &format!("pod/{name}")])
            .await;
        let address = cluster.wait_for_phase(&name, "Running").await.status.unwrap().pod_ip;
        let url = format!("http://{address}:8080/");
        let fetch = ["run", "--rm", "--runtime", class, IMAGE, "busybox", "wget", "-qO-", &url];
        assert_eq!(bossctl.succeed(&fetch).await, "served", "{class}");
        let script = "hostname; id -u; id -g; (true >/file) || echo read-only";
        let inside = bossctl.succeed(&["exec", &name, "--", "sh", "-c", script]).await;
        assert_eq!(inside, format!("{name}\n1000\n2000\nread-only\n"));
        crate::commands::commands_work_through_a_relay(&cluster, &name).await;
    }
    for runtime in [&[][..], &["--runtime", "docker"], &["--runtime", "runc"]] {
        let args =
            [&["run", "--rm"], runtime, &[IMAGE, "sh", "-c", PRIVILEGED_OPERATIONS]].concat();
        assert_eq!(bossctl.succeed(&args).await, "CapEff:\t00000000a80425fb\n", "{runtime:?}");
    }

    for name in ["gvisor", "docker"] {
        bossctl.succeed(&["apply", "-f", &manifests::example(&format!("{name}-pod.yaml"))]).await;
        cluster.wait_for_phase(name, "Running").await;
        bossctl.succeed(&["exec", name, "--", "sh", "-c", "echo kept >/file"]).await;
        bossctl.succeed(&["stop", name]).await;
        bossctl.succeed(&["start", name]).await;
        bossctl.succeed(&["suspend", name]).await;
        bossctl.succeed(&["resume", name]).await;
        assert_eq!(bossctl.succeed(&["exec", name, "--", "cat", "/file"]).await, "kept\n");
    }
    let forked = bossctl.succeed(&["fork", "gvisor"]).await;
    let copy = forked.trim();
    assert_eq!(bossctl.succeed(&["exec", copy, "--", "cat", "/file"]).await, "kept\n");
    bossctl.succeed(&["rm", "-f", copy]).await;
    let kernel = bossctl.succeed(&["exec", "gvisor", "--", "busybox", "dmesg"]).await;
    assert!(kernel.contains("gVisor"), "{kernel}");

    daemon.signal(Signal::SIGTERM);
    let has_reason = async || {
        let described = bossctl.succeed(&["describe", "pod", "docker"]).await;
        wait::holds(described.contains("Docker"), described)
    };
    cluster.wait("the pod reports that Docker is down", has_reason).await;
    bossctl.succeed(&["exec", "gvisor", "--", "true"]).await;
    bossctl
        .succeed(&["rm", "-f", "docker", "gvisor", "web-docker", "web-gvisor", "web-runc"])
        .await;
    let is_clean = async || {
        let remaining = fs::read_dir(cluster.node_state_dir(0).join("staging")).unwrap().count();
        wait::holds(remaining == 0, remaining)
    };
    cluster.wait("the staging directory is empty", is_clean).await;
    wait::or_fail(daemon.wait(std::time::Duration::from_secs(60)).await);
}

/// A CDI spec with two ordinary devices that stand in for GPUs.
const CDI: &str = r#"{"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu",
  "containerEdits": {"env": ["DRIVER=1"],
    "mounts": [{"hostPath": "DIR/gpu.json", "containerPath": "/driver/libgpu.so.1.2", "options": ["ro"]}],
    "hooks": [{"hookName": "createContainer", "path": "/usr/bin/nvidia-cdi-hook",
               "args": ["nvidia-cdi-hook", "create-symlinks", "--link", "libgpu.so.1.2::/driver/libgpu.so"]}]},
  "devices": [{"name": "0", "containerEdits": {"deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/zero"}]}},
              {"name": "1", "containerEdits": {"deviceNodes": [{"path": "/dev/gpu1", "hostPath": "/dev/urandom"}]}}]}"#;
const WITH_GPU: &str = "apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  containers:
  - {name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, '300'], resources: {limits: {nvidia.com/gpu: 1}}}
";

#[tokio::test(flavor = "multi_thread")]
async fn gpus_are_assigned_exclusively_and_a_rootfs_directory_stays_unchanged() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
    let dir = cluster.dir().join("cdi");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("gpu.json"), CDI.replace("DIR", dir.to_str().unwrap())).unwrap();
    cluster.configure_nodes(&format!("[devices]\ncdi_dirs = [{dir:?}]\n"));
    shell_image::preload(cluster.layout()).unwrap();
    cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let script = "busybox head -c 3 /dev/gpu* | busybox wc -c; echo $DRIVER; [ -s /driver/libgpu.so ] && ls /dev/gpu*";
    let gpu_of =
        async |name: &str| bossctl.succeed(&["exec", name, "--", "sh", "-c", script]).await;

    apply(&bossctl, &WITH_GPU.replace("NAME", "one")).await;
    cluster.wait_for_phase("one", "Running").await;
    assert_eq!(gpu_of("one").await, "3\n1\n/dev/gpu0\n");
    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    bossctl
        .succeed(&[
            "run",
            "-d",
            "--name",
            "two",
            "--network",
            "none",
            "--gpus",
            "1",
            IMAGE,
            "sleep",
            "300",
        ])
        .await;
    assert_eq!(gpu_of("two").await, "3\n1\n/dev/gpu1\n");
    apply(&bossctl, &WITH_GPU.replace("NAME", "three")).await;
    let is_waiting_for_gpu = |pod: &v1::Pod| {
        let message = boss_chaos_tests::inspect::condition(pod, "PodScheduled")
            .map(|condition| condition.message.clone());
        wait::holds(
            message.as_ref().is_some_and(|message| message.contains("gpu")),
            format!("{message:?}"),
        )
    };
    cluster.wait_for_pod("three", "waits for a GPU", is_waiting_for_gpu).await;
    bossctl.succeed(&["stop", "two"]).await;
    cluster.wait_for_phase("three", "Running").await;
    assert_eq!(gpu_of("three").await, "3\n1\n/dev/gpu1\n");

    run_from_directory(&bossctl, &cluster.dir().join("rootfs")).await;
}

async fn run_from_directory(bossctl: &Bossctl, root: &Path) {
    fs::create_dir_all(root.join("bin")).unwrap();
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    let run = async |dir: &Path| {
        let script = "echo written >/file; busybox cat /file; busybox rm /bin/busybox";
        let dir = dir.to_str().unwrap();
        bossctl
            .run(&[
                "run",
                "--rm",
                "--network",
                "none",
                "--rootfs",
                dir,
                "busybox",
                "sh",
                "-c",
                script,
            ])
            .await
    };
    let refused = run(root).await;
    assert!(
        refused.code == 125 && refused.stderr.contains("spec.artifact.path"),
        "{}",
        refused.stderr
    );
    let label = format!("{}=privileged", boss_policy::profile::ENFORCE_LABEL);
    bossctl.succeed(&["label", "namespace", "default", &label]).await;
    let output = run(root).await;
    assert_eq!((output.code, &*output.stdout), (0, "written\n"), "{}", output.stderr);
    assert!(root.join("bin/busybox").exists() && fs::read_dir(root).unwrap().count() == 1);
    let missing = run(&root.join("none")).await;
    assert!(missing.code == 125 && missing.stderr.contains("rootfs/none"), "{}", missing.stderr);
}
