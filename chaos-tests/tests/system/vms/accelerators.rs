//! Tests of a node's choice of accelerator and machine type, and of VMs under KVM.

use super::*;

async fn command_line_of(cluster: &Cluster, pod: &str) -> String {
    proc::command_line(qemu_of(cluster, pod).await.expect("QEMU is running"))
}

fn has_kvm(provider: &v1::Provider) -> bool {
    provider.isolation_levels.iter().any(|level| level == "hardwareVirtualized")
}

mod long {
    use std::{os::unix::fs::PermissionsExt, process::Command};

    use super::*;

    /// A QEMU wrapper that fakes KVM. A request for KVM fails while the file `broken` exists, and
    /// otherwise runs under TCG emulation.
    const QEMU: &str = r#"#!/usr/bin/bash
for word; do
    case $word in
    kvm) [ ! -e "${0%/*}/broken" ] || exit 1; words+=(tcg) ;;
    host,*) words+=(max,la57=off,erms=off,fsrm=off) ;;
    console=*) words+=("$word tsc=reliable tsc_early_khz=2000000 mitigations=off") ;;
    *) words+=("$word") ;;
    esac
done
exec /usr/bin/qemu-system-x86_64 "${words[@]}"
"#;

    /// Shows a null device as `/dev/kvm` in the test's mount namespace, because the node opens it
    /// before it tries KVM.
    fn add_fake_kvm_device(dir: &Path) {
        let layer = dir.join("devices");
        fs::create_dir(&layer).unwrap();
        let script = "mknod -m 666 $0/kvm c 1 3 && mount -t overlay -o lowerdir=$0:/dev none /dev";
        assert!(Command::new("sh").args(["-c", script]).arg(layer).status().unwrap().success());
    }

    #[test]
    fn a_node_tries_kvm_again_after_a_fallback_and_still_restores_its_snapshots() {
        let configure = |dir: &Path| {
            add_fake_kvm_device(dir);
            let qemu = dir.join("qemu/bin/qemu");
            fs::create_dir_all(dir.join("qemu/bin")).unwrap();
            fs::write(&qemu, QEMU).unwrap();
            fs::set_permissions(&qemu, fs::Permissions::from_mode(0o755)).unwrap();
            fs::write(qemu.with_file_name("broken"), "").unwrap();
            format!("[providers.microvm]\nqemu = {qemu:?}\ncache_dir = {:?}", dir.join("cache"))
        };
        on_cluster(configure, async |mut cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let found = wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
            assert!(!has_kvm(&found), "{found:?}");
            let run =
                ["run", "-d", "--name", "source", "--class", "microvm", IMAGE, "sleep", "3000"];
            bossctl.succeed(&run).await;
            sh(&bossctl, "source", "echo in-memory >/dev/shm/file").await;
            bossctl.succeed(&["snapshot", "create", "source", "saved"]).await;

            fs::remove_file(cluster.dir().join("qemu/bin/broken")).unwrap();
            cluster.kill_node(0);
            cluster.start_node(0);
            wait_for_provider(&cluster, "microvm", has_kvm).await;
            let restore =
                ["run", "-d", "--name", "restored", "--from", "saved", "--", "sleep", "3000"];
            bossctl.succeed(&restore).await;
            assert_eq!(sh(&bossctl, "restored", "cat /dev/shm/file").await, "in-memory");
            bossctl.succeed(&["rm", "-f", "source", "restored"]).await;
        });
    }

    #[test]
    fn a_vm_has_a_machine_type_that_an_upgrade_of_qemu_does_not_change() {
        let configure = |_: &Path| format!("[providers.vm]\n{EMULATED}");
        on_cluster(configure, async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            wait_for_provider(&cluster, "vm", |provider| provider.healthy).await;
            let run = ["run", "-d", "--name", "pc", "--class", "vm", IMAGE, "sleep", "3000"];
            bossctl.succeed(&run).await;
            sh(&bossctl, "pc", "true").await;
            bossctl.succeed(&["suspend", "pc"]).await;
            bossctl.succeed(&["resume", "pc"]).await;
            sh(&bossctl, "pc", "true").await;
            let command_line = command_line_of(&cluster, "pc").await;
            assert!(command_line.contains("pc-q35-"), "{command_line}");
            bossctl.succeed(&["rm", "-f", "pc"]).await;
        });
    }
}

/// These tests need working KVM. `make test-emulated` runs them on a CPU that is fast enough
/// to finish the firmware before the first timer interrupt.
mod kvm {
    use super::*;

    /// Asserts that QEMU has a KVM vCPU, regardless of its command line and the node's status.
    async fn assert_uses_kvm(cluster: &Cluster, pod: &str) {
        let qemu = qemu_of(cluster, pod).await.expect("QEMU is running");
        let descriptors = fs::read_dir(format!("/proc/{qemu}/fd")).unwrap().flatten();
        let mut targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
        assert!(targets.any(|target| target.to_string_lossy().contains("kvm-vcpu")), "{pod}");
    }

    /// Runs the README's first example as a microVM, with the test image in place of the image that
    /// the example would pull.
    async fn run_first_example(cluster: &Cluster) -> String {
        let readme = fs::read_to_string(manifests::examples().join("../../README.md")).unwrap();
        let example = readme.lines().find_map(|line| line.strip_prefix("bossctl run --rm "));
        let args: Vec<&str> = example.unwrap().split(' ').collect();
        let archive = cluster.dir().join("example.tar");
        fs::write(&archive, shell_image::build().unwrap()).unwrap();
        let bossctl = Bossctl::of(cluster);
        bossctl.succeed(&["image", "import", "--name", args[0], archive.to_str().unwrap()]).await;
        bossctl.succeed(&[&["run", "--rm", "--class", "microvm"], &args[..]].concat()).await
    }

    #[test]
    fn a_microvm_boots_starts_warm_suspends_and_forks_under_kvm() {
        let configure = |_: &Path| "[providers.microvm]\nmemory_mib = 256".to_owned();
        on_cluster(configure, async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let booted = wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
            assert!(has_kvm(&booted), "{}", booted.reason);
            assert_eq!(run_first_example(&cluster).await, "hello\n");

            let run = ["run", "-d", "--name", "source", "--class", "microvm", "-v", "/data", IMAGE];
            bossctl.succeed(&[&run[..], &["sh", "-c", KEEP_SECRET_SCRIPT]].concat()).await;
            let secret = wait_for_text(&cluster, &["logs", "source"], "\n").await.trim().to_owned();
            assert_uses_kvm(&cluster, "source").await;
            let command_line = command_line_of(&cluster, "source").await;
            assert!(command_line.contains("-incoming"), "no warm start: {command_line}");

            bossctl.succeed(&["suspend", "source"]).await;
            assert_eq!(qemu_of(&cluster, "source").await, None);
            bossctl.succeed(&["resume", "source"]).await;
            let fork = bossctl.succeed(&["fork", "source"]).await;
            for pod in ["source", fork.trim()] {
                assert_eq!(sh(&bossctl, pod, READ_SECRET_SCRIPT).await, secret);
                assert_eq!(sh(&bossctl, pod, "hostname >/data/name; cat /data/name").await, pod);
                assert_uses_kvm(&cluster, pod).await;
            }
            bossctl.succeed(&["rm", "-f", "source", fork.trim()]).await;
        });
    }
}
