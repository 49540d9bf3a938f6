//! Regression tests for vulnerabilities of other container runtimes. Each test checks a defense
//! from inside its own container.

use std::{fs, os::unix::fs::symlink};

use boss_sandbox::container::Security;

use super::*;

/// CVE-2024-21626: a file descriptor for the host's file system was leaked into the container.
#[tokio::test]
async fn no_descriptor_of_the_host_is_open_in_a_container() {
    let script = script(
        "descriptors",
        "ls /proc/self/fd | wc -l; echo $(ls /proc/1/fd); readlink /proc/self/cwd; readlink /proc/1/cwd; \
         grep -c -w $(stat -L -c %i /proc/1/fd/3) /proc/net/unix",
    );
    // The fourth descriptor is the directory that `ls` itself opened. That of the init is its socket
    // to the monitor, which must belong to the container's network namespace.
    assert_eq!(output_of(script).await, "4\n0 1 2 3\n/\n/\n1\n");
}

/// CVE-2024-21626: the working directory resolved through a leaked descriptor.
#[tokio::test]
async fn the_working_directory_cannot_resolve_through_a_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let mut spec = script("cwd", "ls");
    spec.working_dir = Some("/proc/self/fd/7".to_owned());
    runtime.prepare(&spec).await.unwrap();
    let error = runtime.start(&spec.id, &Values::default()).await.unwrap_err().to_string();
    assert!(error.contains("working directory"), "{error}");
}

/// CVE-2019-5736: the runtime's own binary was opened through /proc and overwritten.
#[tokio::test]
async fn the_launcher_binary_cannot_be_written_from_a_container() {
    let security =
        Security { add_capabilities: vec!["SYS_PTRACE".to_owned()], ..Security::default() };
    // A process that can change the binary's timestamps could also write to it once it is no longer
    // running.
    let script = script("program", "touch /proc/1/exe 2>&1");
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let before = fs::metadata(sandboxes::boss_node()).unwrap().modified().unwrap();
    let (exit_kind, output) =
        run_to_end(&runtime, &with_container(script, |container| container.security = security))
            .await;
    assert_ne!(exit_kind, ExitKind::Code(0));
    assert!(output.contains("Read-only file system"), "{output}");
    assert_eq!(fs::metadata(sandboxes::boss_node()).unwrap().modified().unwrap(), before);
}

/// CVE-2025-31133, 2025-52565 and 2025-52881: symlinks in the image redirected mounts.
#[tokio::test]
async fn symlinks_in_a_container_do_not_redirect_mounts() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let spec = script("links", "cat /etc/hostname");
    runtime.prepare(&spec).await.unwrap();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("hostname"), "untouched").unwrap();
    // An earlier run with the same writable layer could have left these symlinks.
    let upper = runtime.dir(&spec.id).join("files/upper");
    symlink(&outside, upper.join("etc")).unwrap();
    symlink("/srv", upper.join("sys")).unwrap();
    runtime.start(&spec.id, &Values::default()).await.unwrap();
    runtime.wait(&spec.id).await.unwrap();
    assert_eq!(fs::read_to_string(outside.join("hostname")).unwrap(), "untouched");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "nothing must be created outside");
    assert!(output(&runtime, &spec.id).starts_with("links\n"), "{}", output(&runtime, &spec.id));
}

#[tokio::test]
async fn host_information_is_masked_and_kernel_settings_are_read_only() {
    let output = output_of(script(
        "masks",
        "cat /proc/timer_list | wc -c; ls /sys/firmware | wc -l; \
         (echo 1 > /proc/sys/kernel/panic) 2>&1; touch /sys/x 2>&1; true",
    ))
    .await;
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[..2], ["0", "0"], "{output}");
    assert_eq!(output.matches("Read-only file system").count(), 2, "{output}");
}

#[tokio::test]
async fn a_device_created_in_a_container_cannot_be_opened() {
    if !is_root() {
        return boss_base::skip::missing("rootless containers cannot create devices");
    }
    let output = output_of(script(
        "device",
        "for at in / /dev /dev/shm; do mknod $at/zero2 c 1 5 && (cat < $at/zero2) 2>&1 | grep -o 'Permission denied'; done",
    ))
    .await;
    assert_eq!(output, "Permission denied\n".repeat(3));
}
