//! The user, capabilities and seccomp filter of a container's program.

use boss_sandbox::container::{self, Seccomp, Security};

use super::*;

/// Returns the IDs and privileges that the kernel reports for a container's program.
async fn privileges(security: Security) -> Vec<String> {
    let script =
        script("rights", "id; grep -E 'CapEff|CapBnd|NoNewPrivs|Seccomp:' /proc/self/status");
    let text = output_of(with_container(script, |container| container.security = security)).await;
    text.lines().map(|line| line.replace('\t', " ")).collect()
}

#[tokio::test]
async fn by_default_root_has_the_usual_capabilities_and_system_calls() {
    let lines = privileges(Security::default()).await;
    assert!(lines[0].starts_with("uid=0(root) gid=0(root)"), "{lines:?}");
    // The same values as `docker run`.
    let expected =
        ["CapEff: 00000000a80425fb", "CapBnd: 00000000a80425fb", "NoNewPrivs: 0", "Seccomp: 2"];
    assert_eq!(lines[1..], expected);
}

#[tokio::test]
async fn another_user_has_the_images_groups_and_no_capability() {
    if !is_root() && !container::has_subordinate_ids() {
        return boss_base::skip::missing(
            "this user has no ranges in /etc/subuid, or newuidmap is missing",
        );
    }
    let security = Security {
        user: Some(101),
        groups: vec![55],
        no_new_privileges: true,
        drop_capabilities: vec!["ALL".to_owned()],
        add_capabilities: vec!["NET_BIND_SERVICE".to_owned()],
        ..Security::default()
    };
    let lines = privileges(security).await;
    assert_eq!(lines[0], "uid=101(web) gid=102(web) groups=7(logs),55,102(web)");
    let expected =
        ["CapEff: 0000000000000000", "CapBnd: 0000000000000400", "NoNewPrivs: 1", "Seccomp: 2"];
    assert_eq!(lines[1..], expected);
}

#[tokio::test]
async fn a_non_root_user_can_reopen_its_stdout() {
    if !is_root() && !container::has_subordinate_ids() {
        return boss_base::skip::missing(
            "this user has no ranges in /etc/subuid, or newuidmap is missing",
        );
    }
    let script = script("reopened", "echo again > /dev/stdout");
    let security = Security { user: Some(101), ..Security::default() };
    assert_eq!(
        output_of(with_container(script, |container| container.security = security)).await,
        "again\n"
    );
}

#[tokio::test]
async fn a_private_user_namespace_maps_to_unprivileged_host_users() {
    if !is_root() {
        // A rootless container has no other IDs to map.
        let output = output_of(with_container(script("mine", "id -u; hostname"), |container| {
            container.has_user_namespace = true
        }))
        .await;
        return assert_eq!(output, "0\nmine\n");
    }
    let text = "id -u; cat /proc/self/uid_map; touch /mine && stat -c '%u %a' /mine /bin/busybox; \
                mount -t tmpfs none /srv 2>/dev/null || echo no mounts; hostname; echo again > /dev/stdout; \
                echo changed >> /etc/hosts && echo hosts; ip link show lo | grep -c UP; sleep 0.01";
    for (uid, without_init) in [("own-users", false), ("own-users-1", true)] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let spec = with_container(script(uid, text), |container| {
            container.has_user_namespace = true;
            container.without_init = without_init;
        });
        let (exit_kind, output) = run_to_end(&runtime, &spec).await;
        assert_eq!(exit_kind, ExitKind::Code(0), "{output}");
        let lines: Vec<_> = output.lines().map(str::trim).collect();
        let mut map = lines[1].split_ascii_whitespace();
        assert_eq!((lines[0], map.next(), map.next_back()), ("0", Some("0"), Some("65536")));
        let first: u32 = map.next().unwrap().parse().unwrap();
        assert!(first > 1_000_000, "{output}");
        let rest = ["0 644", "0 755", "no mounts", uid, "again", "hosts", "1"];
        assert_eq!(lines[2..], rest, "{output}");
        let file = runtime.dir(&spec.id).join("files/upper/mine");
        let owner = std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(file).unwrap());
        assert_eq!(owner, first);
    }
}

#[tokio::test]
async fn a_read_only_root_rejects_writes_but_dev_shm_is_writable() {
    let script = script("fixed", "touch /x 2>&1; touch /dev/shm/x && echo written");
    let security = Security { read_only_root: true, ..Security::default() };
    let output = output_of(with_container(script, |container| container.security = security)).await;
    assert_eq!(output, "touch: /x: Read-only file system\nwritten\n");
}

#[tokio::test]
async fn privileged_system_calls_are_rejected_unless_seccomp_is_unconfined() {
    let unshare = "unshare -U true 2>/dev/null && echo allowed || echo refused";
    let run = |seccomp| {
        let security = Security { seccomp, ..Security::default() };
        output_of(with_container(
            spec("calls", "busybox", &["sh", "-c", &format!("busybox {unshare}")]),
            |container| container.security = security,
        ))
    };
    assert_eq!(run(Seccomp::Default).await, "refused\n");
    assert_eq!(run(Seccomp::Unconfined).await, "allowed\n");
}

/// Runs machine code in a container and returns the errno that its system call left in `eax`.
#[cfg(target_arch = "x86_64")]
async fn errno_of(call: &[u8], seccomp: Seccomp) -> String {
    let exit = b"\xf7\xd8\x89\xc3\xb8\x01\0\0\0\xcd\x80";
    let header = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x3e\0\x01\0\0\0\x78\0\x40\0\0\0\0\0\x40\0\0\0\0\0\0\0\
        \0\0\0\0\0\0\0\0\0\0\0\0\x40\0\x38\0\x01\0\0\0\0\0\0\0\x01\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\0\0\0\0\0\
        \0\0\x40\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x10\0\0\0\0\0\0";
    let program = header.iter().chain(call).chain(exit);
    let bytes: String = program.map(|byte| format!("\\{byte:03o}")).collect();
    let text = format!("printf '{bytes}' > /32; chmod +x /32; /32; echo $?");
    output_of(with_container(script("32", &text), |container| container.security.seccomp = seccomp))
        .await
}

#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn the_seccomp_filter_also_applies_to_32_bit_programs() {
    let unshare_users = b"\xb8\x36\x01\0\0\xbb\0\0\0\x10\xcd\x80";
    assert_eq!(errno_of(unshare_users, Seccomp::Default).await, "1\n");
    assert_eq!(errno_of(unshare_users, Seccomp::Unconfined).await, "0\n");
}

#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn recent_system_calls_are_refused_as_in_docker() {
    // open_tree_attr, lsm_list_modules and process_madvise; ENOSYS and EPERM.
    for (number, expected) in [(467_u32, "38\n"), (461, "1\n"), (440, "1\n")] {
        for instruction in [[0x0f, 0x05], [0xcd, 0x80]] {
            let call = [&[0xb8][..], &number.to_le_bytes(), &instruction].concat();
            assert_eq!(errno_of(&call, Seccomp::Default).await, expected, "{call:x?}");
        }
    }
}

/// Each call has an argument that the kernel rejects, so that no socket is opened whatever the filter does.
#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn vsock_and_kernel_crypto_sockets_are_refused() {
    let not_permitted = "1\n";
    let invalid = "22\n";
    let bad_address = "14\n";
    for (family, expected) in [(38, not_permitted), (40, not_permitted), (2, invalid)] {
        // socket(family, 15), as a 64-bit and as a 32-bit call.
        let native = [0xb8, 41, 0, 0, 0, 0xbf, family, 0, 0, 0, 0xbe, 15, 0, 0, 0, 0x0f, 0x05];
        let compat = [0xb8, 0x67, 1, 0, 0, 0xbb, family, 0, 0, 0, 0xb9, 15, 0, 0, 0, 0xcd, 0x80];
        for call in [native, compat] {
            assert_eq!(errno_of(&call, Seccomp::Default).await, expected, "{call:x?}");
        }
    }
    // socketcall(SYS_SOCKET, NULL) reaches the kernel: 32-bit programs create all their sockets with it.
    let socketcall = b"\xb8\x66\0\0\0\xbb\x01\0\0\0\x31\xc9\xcd\x80";
    assert_eq!(errno_of(socketcall, Seccomp::Default).await, bad_address);
}

#[tokio::test]
async fn run_as_non_root_with_a_root_image_fails_with_advice() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let security = Security { never_root: true, ..Security::default() };
    let spec = with_container(script("refused", "id"), |container| container.security = security);
    runtime.prepare(&spec).await.unwrap();
    let error = runtime.start(&spec.id, &Values::default()).await.unwrap_err().to_string();
    assert!(error.contains("set securityContext.runAsUser"), "{error}");
}
