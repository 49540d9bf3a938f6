//! Tests the classes `microvm` and `vm` on a cluster, with QEMU.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod accelerators;
mod guests;

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::Path,
};

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    http, inspect, manifests,
    net::{self, Host},
    proc,
    vms::{self, wait_for_provider},
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

const IMAGE: &str = "localhost/shell";
/// Skips the KVM self-test, which takes seconds on hosts where KVM does not work.
const EMULATED: &str = "accelerator = 'emulation'";

/// An ordinary container manifest, except for its class.
const WEB: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {index.html: served}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  sandboxClass: microvm
  network: {mode: tap, egress: [none]}
  terminationGracePeriodSeconds: 5
  securityContext: {runAsUser: 1000, runAsGroup: 2000}
  volumes: [{name: page, configMap: {name: page}}, {name: scratch, emptyDir: {}}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [busybox, httpd, -f, -p, '8080', -h, /www]
    ports: [{containerPort: 8080, hostPort: 8088}]
    securityContext: {readOnlyRootFilesystem: true}
    volumeMounts: [{name: page, mountPath: /www}, {name: scratch, mountPath: /scratch}]
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 20}
";

/// A script that keeps a secret only in memory, and writes it to /secret on SIGUSR1.
const KEEP_SECRET_SCRIPT: &str = "secret=$RANDOM$RANDOM; trap 'echo $secret >/secret' USR1; echo $$ >/pid; \
                         echo $secret; while true; do sleep 1000 & wait $!; done";
/// A script that signals `KEEP_SECRET_SCRIPT` to write its secret, then prints the secret.
const READ_SECRET_SCRIPT: &str = "busybox rm -f /secret; kill -USR1 $(cat /pid); \
                      until [ -s /secret ]; do sleep 0.1; done; cat /secret";

/// Runs `test` on a cluster in its own network namespace, whose node has the configuration that
/// `configure` returns.
fn on_cluster(configure: fn(&Path) -> String, test: impl AsyncFnOnce(Cluster) + Send) {
    if !vms::can_run() {
        return;
    }
    let run = async move || {
        let spec = Spec {
            servers: 1,
            placement: Placement::Isolated(Isolation::default()),
            ..Spec::default()
        };
        let mut cluster = Cluster::prepare(spec);
        cluster.configure_nodes(&configure(cluster.dir()));
        shell_image::preload(cluster.layout()).unwrap();
        cluster.isolate_machines(spec.placement).await;
        test(cluster.bring_up().await).await;
    };
    net::in_new_namespaces(run).expect("root can create a network namespace");
}

async fn apply(bossctl: &Bossctl, manifest: &str) {
    let output = bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

async fn sh(bossctl: &Bossctl, pod: &str, script: &str) -> String {
    bossctl.succeed(&["exec", pod, "--", "sh", "-c", script]).await.trim().to_owned()
}

/// Waits until the output of a command contains `part`, and returns all of it.
async fn wait_for_text(cluster: &Cluster, args: &[&str], part: &str) -> String {
    let bossctl = Bossctl::of(cluster);
    let poll = async || {
        let text = bossctl.run(args).await.stdout;
        wait::holds(text.contains(part), &text).map(|()| text)
    };
    cluster.wait(format!("{args:?} prints {part:?}"), poll).await
}

async fn qemu_of(cluster: &Cluster, name: &str) -> Option<i32> {
    let shim = inspect::process_of(&cluster.wait_for_phase(name, "Running").await)?;
    let all = proc::descendants(&[shim.pid]).into_iter().map(|stat| stat.id.pid);
    all.into_iter().find(|pid| proc::command_line(*pid).contains("qemu-system"))
}

/// Asserts that QEMU shrinks when its guest frees memory, and that the saved memory keeps its pages.
async fn assert_freed_memory_is_returned(cluster: &Cluster, name: &str) {
    let bossctl = Bossctl::of(cluster);
    let qemu = qemu_of(cluster, name).await.expect("QEMU is running");
    let saved_blocks = || fs::metadata(format!("/proc/{qemu}/root/memory")).unwrap().blocks();
    let private_kib = || -> u64 {
        let status = fs::read_to_string(format!("/proc/{qemu}/status")).unwrap();
        status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let blocks = saved_blocks();
    sh(&bossctl, name, "busybox dd if=/dev/zero of=/dev/shm/large bs=1M count=56").await;
    let full_kib = private_kib();
    sh(&bossctl, name, "busybox rm /dev/shm/large").await;
    let has_shrunk = async || {
        let kib = private_kib();
        wait::holds(kib + (24 << 10) < full_kib, format!("{kib} of {full_kib} KiB"))
    };
    cluster.wait("QEMU returns the memory", has_shrunk).await;
    assert!(saved_blocks() >= blocks);
}

#[test]
fn a_microvm_has_the_network_volumes_and_lifecycle_of_a_container() {
    let configure = |_: &Path| format!("[providers.microvm]\n{EMULATED}");
    on_cluster(configure, async |mut cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        let node = bossctl.succeed(&["describe", "node", cluster.node_name(0)]).await;
        assert!(node.contains("healthy; software emulation"), "{node}");

        apply(&bossctl, WEB).await;
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=2m", "service/web"]).await;
        bossctl.succeed(&["create", "namespace", "other"]).await;
        let serve = [
            "run", "-n", "other", "-d", "--name", "far", IMAGE, "busybox", "httpd", "-f", "-h",
            "/etc",
        ];
        bossctl.succeed(&serve).await;
        let remote_ip =
            cluster.admin().get::<v1::Pod>("other", "far").await.unwrap().status.unwrap().pod_ip;
        let fetch_remote = format!("busybox wget -qO- http://{remote_ip}/hostname");
        let fetch_both = format!("busybox wget -qO- http://web/; {fetch_remote}");
        let allowed = format!("{remote_ip}/32");
        let run = [
            "run",
            "--rm",
            "--class",
            "microvm",
            "--egress",
            &allowed,
            IMAGE,
            "sh",
            "-c",
            &fetch_both,
        ];
        assert_eq!(bossctl.succeed(&run).await, "servedfar\n");
        let published = format!("{}:8088", Host::node(0).address());
        assert_eq!(http::get(&published, "/").await.unwrap().1, "served");
        let script = format!(
            "hostname; id -u; id -g; (true >/file) || echo read-only; echo to-host >/scratch/file; busybox timeout 5 {fetch_remote} || echo refused"
        );
        assert_eq!(sh(&bossctl, "web", &script).await, "web\n1000\n2000\nread-only\nrefused");
        let patch = r#"{"data": {"index.html": "changed"}}"#;
        bossctl.succeed(&["patch", "configmap", "page", "-p", patch]).await;
        wait_for_text(&cluster, &["exec", "web", "--", "cat", "/www/index.html"], "changed").await;

        bossctl.succeed(&["apply", "-f", &manifests::example("microvm-pod.yaml")]).await;
        wait_for_text(&cluster, &["logs", "microvm"], "hello from microvm\n").await;
        assert!(sh(&bossctl, "microvm", "uname -r").await.contains("cloud"));
        let qemu = qemu_of(&cluster, "microvm").await.expect("QEMU is running");
        let status = fs::read_to_string(format!("/proc/{qemu}/status")).unwrap();
        for guard in ["CapEff:\t0000000000000000", "Seccomp:\t2", "NoNewPrivs:\t1"] {
            assert!(status.contains(guard) && !status.contains("Uid:\t0"), "{status}");
        }
        for kind in ["mnt", "net", "pid", "ipc", "uts"] {
            let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).unwrap();
            let agent = cluster.node(0).unwrap().id().pid.to_string();
            assert_ne!(namespace(&qemu.to_string()), namespace(&agent));
        }
        crate::commands::commands_work_through_a_relay(&cluster, "microvm").await;
        let local = cluster.dir().join("file");
        fs::write(&local, "kept").unwrap();
        bossctl.succeed(&["cp", local.to_str().unwrap(), "microvm:/file"]).await;
        wait_for_text(&cluster, &["top", "pods"], "microvm").await;

        cluster.kill_node(0);
        cluster.start_node(0);
        cluster.wait_for_node(0).await;
        wait_for_text(&cluster, &["exec", "web", "--", "cat", "/scratch/file"], "to-host").await;
        assert_eq!(qemu_of(&cluster, "microvm").await, Some(qemu), "the new agent adopted the VM");
        wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        bossctl.succeed(&["stop", "microvm"]).await;
        bossctl.succeed(&["start", "microvm"]).await;
        assert_eq!(sh(&bossctl, "microvm", "cat /file").await, "kept");
        let images = fs::read_dir(cluster.node_state_dir(0).join("vm-images")).unwrap().flatten();
        assert_eq!(
            images.filter(|entry| entry.path().is_dir()).count(),
            1,
            "all pods share one root image"
        );
        bossctl.succeed(&["rm", "-f", "web", "microvm"]).await;
    });
}

#[test]
fn a_microvm_keeps_its_memory_through_suspend_and_fork_but_not_its_identity() {
    let configure = |_: &Path| format!("[providers.microvm]\n{EMULATED}\nmemory_mib = 256");
    on_cluster(configure, async |cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        let run = ["run", "-d", "--name", "source", "--class", "microvm", "-v", "/data", IMAGE];
        bossctl.succeed(&[&run[..], &["sh", "-c", KEEP_SECRET_SCRIPT]].concat()).await;
        let secret = wait_for_text(&cluster, &["logs", "source"], "\n").await.trim().to_owned();

        sh(&bossctl, "source", "echo in-volume >/data/file").await;
        let job = ["command", "run", "-di", "--id", "job", "source", "--", "sh", "-c"];
        bossctl.succeed(&[&job[..], &["read word; echo got $word; exit 7"]].concat()).await;
        bossctl.succeed(&["suspend", "source"]).await;
        assert_eq!(qemu_of(&cluster, "source").await, None);
        bossctl.succeed(&["resume", "source"]).await;
        assert_eq!(sh(&bossctl, "source", READ_SECRET_SCRIPT).await, secret);
        assert_eq!(sh(&bossctl, "source", "cat /data/file").await, "in-volume");
        assert_df_counts_the_deleted_memory_file(&cluster, "source").await;

        let forks = bossctl.succeed(&["fork", "source", "--count", "2"]).await;
        let names: Vec<&str> = forks.split_whitespace().chain(["source"]).collect();
        let mut random = BTreeSet::new();
        for name in &names {
            let address = cluster.wait_for_phase(name, "Running").await.status.unwrap().pod_ip;
            let before = SystemClock.unix_seconds();
            let script = "busybox od -An -N16 -tx8 /dev/urandom; date +%s; hostname; echo $BOSS_POD_NAME; \
                          busybox ip -4 -o address show eth0; echo new >/data/own";
            let output = sh(&bossctl, name, script).await;
            let [bytes, time, hostname, variable, link] = output.lines().collect::<Vec<_>>()[..]
            else {
                panic!("{output}");
            };
            assert!(random.insert(bytes.to_owned()), "{output}");
            // The guest clock is set from a timestamp that can take a while to arrive on a busy
            // host.
            assert!(time.parse::<u64>().unwrap() + 3 >= before, "{output}");
            assert!([hostname, variable] == [*name; 2] && link.contains(&address), "{output}");
            assert_eq!(sh(&bossctl, name, READ_SECRET_SCRIPT).await, secret);
            let job = bossctl.run_with_input(&["command", "follow", "-i", name, "job"], name).await;
            assert_eq!((job.code, &job.stdout), (7, &format!("got {name}\n")), "{job:?}");
        }
        assert_eq!(random.len(), 3);
        let qemu = qemu_of(&cluster, names[0]).await.expect("QEMU is running");
        let memory_file = |pid: i32| {
            let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
            let line = maps
                .lines()
                .find(|line| line.ends_with("/memory"))
                .expect("the memory file is mapped");
            line.split_whitespace().nth(4).map(str::to_owned)
        };
        assert_eq!(memory_file(qemu), memory_file(qemu_of(&cluster, names[1]).await.unwrap()));
        assert_freed_memory_is_returned(&cluster, names[0]).await;
        bossctl.succeed(&[&["rm", "-f"], &names[..]].concat()).await;
    });
}

async fn assert_df_counts_the_deleted_memory_file(cluster: &Cluster, pod: &str) {
    let qemu = qemu_of(cluster, pod).await.expect("QEMU is running");
    let descriptors = fs::read_dir(format!("/proc/{qemu}/fd")).expect("QEMU is running").flatten();
    let memory = descriptors
        .map(|descriptor| descriptor.path())
        .find(|path| fs::read_link(path).is_ok_and(|file| file.ends_with("memory (deleted)")))
        .and_then(|path| path.metadata().ok())
        .expect("QEMU has the deleted file open");
    let report = Bossctl::of(cluster).succeed(&["df", "-o", "json"]).await;
    let report: serde_json::Value = serde_json::from_str(&report).expect("df prints JSON");
    let mut items = report["items"].as_array().into_iter().flatten();
    let pod_files = items.find(|item| item["kind"] == "PodFiles");
    let bytes = memory.blocks() * 512;
    assert!(pod_files.and_then(|item| item["bytes"].as_u64()) >= Some(bytes), "{bytes}: {report}");
}

#[test]
fn a_bad_kernel_or_guest_gives_a_reason_and_harms_no_other_pod() {
    let configure = |dir: &Path| {
        // Without the kernel's modules, the guest agent finds no disk.
        fs::create_dir(dir.join("kernel")).unwrap();
        symlink(Path::new(vms::KERNEL).join("boot"), dir.join("kernel/boot")).unwrap();
        let kernel = dir.join("kernel");
        let cache = dir.join("cache");
        format!(
            "[providers.microvm]\n{EMULATED}\ntimeout_seconds = 25\n\
             [providers.vm]\n{EMULATED}\nkernel = {kernel:?}\ncache_dir = {cache:?}"
        )
    };
    on_cluster(configure, async |cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        let broken =
            wait_for_provider(&cluster, "vm", |provider| provider.reason.contains("Kernel panic"))
                .await;
        assert!(!broken.healthy && broken.reason.contains("did not boot"), "{}", broken.reason);
        wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        let flood_script = "busybox head -c 200000 /dev/urandom >/dev/console; \
                      for port in /dev/vport*; do (busybox head -c 9999 /dev/urandom >$port); done; echo survived; sleep 600";
        for (name, script) in [
            (
                "hangs",
                "cd /sys/fs/cgroup/pod; echo 1 >cgroup.procs; echo 1 >cgroup.freeze; sleep 600",
            ),
            ("panics", "echo c >/proc/sysrq-trigger"),
            ("floods", flood_script),
        ] {
            bossctl
                .succeed(&[
                    "run", "-d", "--name", name, "--class", "microvm", IMAGE, "sh", "-c", script,
                ])
                .await;
        }
        wait_for_text(&cluster, &["describe", "pod", "panics"], "sysrq triggered crash").await;
        wait_for_text(&cluster, &["logs", "floods"], "survived").await;
        wait_for_text(&cluster, &["describe", "pod", "hangs"], "no answer within 25 s").await;
        assert_eq!(sh(&bossctl, "floods", "echo answers").await, "answers");
        bossctl.succeed(&["rm", "-f", "hangs", "panics", "floods"]).await;
    });
}

#[test]
fn a_disk_image_boots_with_user_data_and_never_reads_another_file() {
    let configure = |_: &Path| format!("[providers.vm]\n{EMULATED}");
    on_cluster(configure, async |cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        let dir = cluster.dir().join("disks");
        fs::create_dir(&dir).unwrap();
        let build_script = "$0 os.raw && qemu-img convert -f raw -O qcow2 os.raw os.qcow2 && cp os.qcow2 disguised.img && \
                    qemu-img create -q -f qcow2 -b $PWD/os.raw -F raw backed.qcow2 && \
                    sha256sum backed.qcow2 >digest";
        let script = manifests::examples().join("../../.ci/boot-disk");
        vms::run_script(&dir, build_script, &[&script]).await;
        let before = fs::read(dir.join("os.qcow2")).unwrap();
        wait_for_provider(&cluster, "vm", |provider| provider.healthy).await;

        bossctl.succeed(&["label", "namespace", "default", "boss.dev/enforce=privileged"]).await;
        let example = fs::read_to_string(manifests::example("vm-pod.yaml")).unwrap();
        let with_disk = |name: &str, file: &str| {
            let path = dir.join(file);
            let manifest = example.replace("/srv/images/debian-12.qcow2", path.to_str().unwrap());
            manifest.replace("name: vm\n", &format!("name: {name}\n"))
        };
        let server_command = "/dev/console\n      echo boot >>/disk/boots; httpd -h /disk\n";
        let probe_yaml =
            "      readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}\n      env:";
        let manifest = with_disk("vm", "os.qcow2").replace("/dev/console\n", server_command);
        apply(&bossctl, &manifest.replace("      env:", probe_yaml)).await;
        apply(&bossctl, &with_disk("backed", "backed.qcow2")).await;
        apply(&bossctl, &with_disk("disguised", "disguised.img")).await;
        wait_for_text(&cluster, &["describe", "pod", "backed"], "never followed").await;
        wait_for_text(&cluster, &["describe", "pod", "disguised"], "no bootable device").await;
        a_download_is_checked(&cluster, &dir, &example).await;

        let log = wait_for_text(&cluster, &["logs", "vm"], "hello from cloud-init\n").await;
        assert!(!log.contains('\x1b'), "{log:?}");
        let refused = bossctl.run(&["exec", "vm", "--", "true"]).await;
        assert!(
            refused.code != 0 && refused.stderr.contains("does not support"),
            "{}",
            refused.stderr
        );
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=2m", "pod/vm"]).await;
        bossctl.succeed(&["stop", "vm"]).await;
        wait_for_text(&cluster, &["logs", "vm"], "the power button was pressed").await;
        bossctl.succeed(&["start", "vm"]).await;
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=2m", "pod/vm"]).await;
        let pod: v1::Pod = cluster.wait_for_phase("vm", "Running").await;
        let url = format!("http://{}/boots", pod.status.unwrap().pod_ip);
        let fetch = ["run", "--rm", IMAGE, "busybox", "wget", "-qO-", &url];
        assert_eq!(bossctl.succeed(&fetch).await, "boot\nboot\n");
        assert!(fs::read(dir.join("os.qcow2")).unwrap() == before, "the image was written to");
        bossctl.succeed(&["rm", "-f", "vm", "backed", "disguised"]).await;
    });
}

/// Tests digest verification of a downloaded disk. The test serves an image that is rejected even
/// with the right digest, so that no guest has to boot.
async fn a_download_is_checked(cluster: &Cluster, dir: &Path, example: &str) {
    let bossctl = Bossctl::of(cluster);
    let volume = format!("{}:/www", dir.display());
    let serve =
        ["run", "-d", "--name", "files", "-v", &volume, IMAGE, "busybox", "httpd", "-fh", "/www"];
    bossctl.succeed(&serve).await;
    let address = cluster.wait_for_phase("files", "Running").await.status.unwrap().pod_ip;
    let digest = fs::read_to_string(dir.join("digest")).unwrap();
    for (name, digest, expected) in [
        ("forged", &*"0".repeat(64), "its digest is"),
        ("fetched", &digest[..64], "never followed"),
    ] {
        let uri = format!("uri: http://{address}/backed.qcow2#sha256={digest}");
        let manifest = example.replace("path: /srv/images/debian-12.qcow2", &uri);
        apply(&bossctl, &manifest.replace("name: vm\n", &format!("name: {name}\n"))).await;
        wait_for_text(cluster, &["describe", "pod", name], expected).await;
    }
    bossctl.succeed(&["rm", "-f", "files", "forged", "fetched"]).await;
}

mod long {
    mod docker;

    use super::*;

    #[test]
    fn a_frequently_started_image_gets_a_warm_guest_without_state_from_earlier_pods() {
        let configure = |_: &Path| format!("[providers.microvm]\n{EMULATED}");
        on_cluster(configure, async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
            let script = "[ ! -e /file ] && [ ! -s /dev/termination-log ] && echo done >/dev/termination-log && \
                          busybox od -An -N16 -tx8 /dev/urandom >/file && cat /file";
            let mut random = BTreeSet::new();
            for _ in 0..17 {
                let run = ["run", "--rm", "--class", "microvm", IMAGE, "sh", "-c", script];
                assert!(random.insert(bossctl.succeed(&run).await));
            }
            apply(&bossctl, WEB).await;
            bossctl.succeed(&["wait", "--for=condition=Ready", "service/web"]).await;
            let qemu = qemu_of(&cluster, "web").await.expect("QEMU is running");
            let mounts = fs::read_to_string(format!("/proc/{qemu}/mountinfo")).unwrap();
            assert!(mounts.contains("/mounted-"), "{mounts}");
            let script = "cat /etc/hostname /www/index.html; (true >/file) || echo -only";
            assert_eq!(sh(&bossctl, "web", script).await, "web\nserved-only");
            let script = "ls /sys/fs/erofs; cat /sys/block/pmem0/queue/dax";
            assert_eq!(sh(&bossctl, "web", script).await, "features\npmem0\n1");

            bossctl
                .succeed(&[
                    "run", "-d", "--name", "box", "--class", "microvm", IMAGE, "sleep", "3000",
                ])
                .await;
            let sum = "busybox md5sum /bin/busybox";
            let expected = sh(&bossctl, "box", sum).await;
            let fork = bossctl.succeed(&["fork", "box"]).await;
            let fork = fork.trim();
            assert_freed_memory_is_returned(&cluster, fork).await;
            for name in ["box", fork] {
                bossctl.succeed(&["suspend", "--hibernate", name]).await;
                assert_eq!(sh(&bossctl, name, sum).await, expected);
                bossctl.succeed(&["stop", name]).await;
                bossctl.succeed(&["start", name]).await;
                assert_eq!(sh(&bossctl, name, sum).await, expected);
            }
            bossctl.succeed(&["rm", "-f", "box", fork]).await;
            bossctl.succeed(&["rm", "-f", "web"]).await;
        });
    }

    #[test]
    fn a_booted_microvm_and_its_snapshots_load_the_drivers_that_their_pods_need() {
        let configure = |_: &Path| format!("[providers.microvm]\n{EMULATED}\nwarm_starts = false");
        on_cluster(configure, async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
            let run = async |name: &str, options: &[&str]| {
                let start = ["run", "-d", "--class", "microvm", "--name", name];
                bossctl.succeed(&[&start[..], options, &["sleep", "3000"]].concat()).await;
            };
            run("plain", &["--network", "none", IMAGE]).await;
            let script = "echo in-memory >/dev/shm/file; ls /sys/class/net";
            assert_eq!(sh(&bossctl, "plain", script).await, "lo");
            bossctl.succeed(&["snapshot", "create", "plain", "saved"]).await;
            run("restored", &["-v", "/data", "--from", "saved", "--"]).await;
            assert_eq!(sh(&bossctl, "restored", "cat /dev/shm/file").await, "in-memory");
            run("booted", &["-v", "/data", IMAGE]).await;
            for name in ["restored", "booted"] {
                let address = cluster.wait_for_phase(name, "Running").await.status.unwrap().pod_ip;
                let script =
                    "busybox grep /data /proc/mounts && echo new >/data/file && busybox ip address";
                let output = sh(&bossctl, name, script).await;
                assert!(output.contains(" fuse ") && output.contains(&address), "{output}");
                assert!(!output.contains("scope link"), "{output}");
            }
            bossctl.succeed(&["rm", "-f", "plain", "restored", "booted"]).await;
        });
    }

    /// Builds and imports an image with the files of `dir`, and returns its name with its digest.
    async fn import(cluster: &Cluster, dir: &Path, name: &str) -> String {
        let archive = cluster.dir().join(format!("{name}.tar"));
        let build_script = "rm -rf oci; umoci init --layout oci; umoci new --image oci:latest; umoci insert --image oci:latest $0 /
                    skopeo copy -q oci:oci:latest oci-archive:$1:localhost/$2:latest
                    skopeo inspect --format '{{.Digest}}' oci-archive:$1 >digest";
        vms::run_script(cluster.dir(), build_script, &[dir, &archive, Path::new(name)]).await;
        let digest = fs::read_to_string(cluster.dir().join("digest")).unwrap();
        Bossctl::of(cluster).succeed(&["image", "import", archive.to_str().unwrap()]).await;
        format!("localhost/{name}@{}", digest.trim())
    }

    #[test]
    fn a_kernel_image_boots_with_its_arguments_and_a_panic_fails_the_pod() {
        let configure = |_: &Path| format!("[providers.vm]\n{EMULATED}");
        on_cluster(configure, async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let build_script = "mkdir -p kernel/boot initramfs; cp /bin/busybox initramfs
                cp $(find $0 -type f -name 'vmlinuz*' | head -1) kernel/boot/vmlinuz
                (cd initramfs; echo busybox | busybox cpio -o -H newc) >kernel/boot/initrd
                chmod 600 kernel/boot/*";
            vms::run_script(cluster.dir(), build_script, &[Path::new(vms::KERNEL)]).await;
            let image = import(&cluster, &cluster.dir().join("kernel"), "kernel").await;
            wait_for_provider(&cluster, "vm", |provider| provider.healthy).await;
            let manifest = |name: &str, script: &str| {
                let args = format!("quiet rdinit=/busybox -- sh -c \"{script}\"");
                let spec = serde_json::json!({
                    "artifact": {"type": "KernelImage", "image": image},
                    "virtualMachine": {"kernelArgs": args},
                    "network": {"mode": "tap"},
                    "containers": [{"name": "main"}],
                });
                format!(
                    "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}"
                )
            };
            let script = "echo booted,$((6*7)); /busybox sleep 1000";
            apply(&bossctl, &manifest("good", script)).await;
            wait_for_text(&cluster, &["logs", "good"], "booted,42").await;
            bossctl.succeed(&["suspend", "good"]).await;
            bossctl.succeed(&["resume", "good"]).await;
            cluster.wait_for_phase("good", "Running").await;

            apply(&bossctl, &manifest("done", "/busybox poweroff -f")).await;
            cluster.wait_for_phase("done", "Succeeded").await;

            apply(&bossctl, &manifest("bad", "exit 1")).await;
            let status = format!("{:?}", cluster.wait_for_phase("bad", "Failed").await.status);
            assert!(status.contains("the kernel panicked"), "{status}");
        });
    }

    #[test]
    fn kernels_and_disks_come_from_images_and_kvm_is_offered_only_if_it_works() {
        on_cluster(
            |_| "[providers.vm]".to_owned(),
            async |mut cluster: Cluster| {
                let bossctl = Bossctl::of(&cluster);
                let found = wait_for_provider(&cluster, "vm", |provider| provider.healthy).await;
                let has_kvm =
                    found.isolation_levels.iter().any(|level| level == "hardwareVirtualized");
                assert_ne!(has_kvm, found.reason.contains("software emulation"), "{found:?}");

                let dir = cluster.dir().join("container-disk");
                fs::create_dir_all(dir.join("disk")).unwrap();
                let script = manifests::examples().join("../../.ci/boot-disk");
                vms::run_script(&dir, "$0 disk/os.img", &[&script]).await;
                let disk = import(&cluster, &dir, "disk").await;
                let example = fs::read_to_string(manifests::example("vm-pod.yaml")).unwrap();
                apply(
                    &bossctl,
                    &example
                        .replace("path: /srv/images/debian-12.qcow2", &format!("image: {disk}")),
                )
                .await;
                wait_for_text(&cluster, &["logs", "vm"], "hello from cloud-init\n").await;
                bossctl.succeed(&["rm", "-f", "vm"]).await;

                bossctl
                    .succeed(&["label", "namespace", "default", "boss.dev/enforce=privileged"])
                    .await;
                let root = cluster.dir().join("root");
                fs::create_dir(&root).unwrap();
                fs::copy("/bin/busybox", root.join("busybox")).unwrap();
                let run = ["run", "--rm", "--class", "vm", "--rootfs", root.to_str().unwrap()];
                let board =
                    [&run[..], &["/busybox", "cat", "/sys/class/dmi/id/product_name"]].concat();
                assert!(bossctl.succeed(&board).await.contains("Q35"));

                let kernel = import(&cluster, Path::new(vms::KERNEL), "kernel").await;
                let cache = cluster.dir().join("cache");
                cluster.configure_nodes(&format!(
                "[providers.microvm]\n{EMULATED}\nkernel_image = {kernel:?}\ncache_dir = {cache:?}\nwarm_starts = false"
            ));
                cluster.kill_node(0);
                cluster.start_node(0);
                wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
                let release = bossctl
                    .succeed(&["run", "--rm", "--class", "microvm", IMAGE, "uname", "-r"])
                    .await;
                assert!(release.contains("cloud"), "{release}");
            },
        );
    }
}
