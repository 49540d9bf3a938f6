//! State that the containers of a pod share: ports, sysctls and, optionally, the PID namespace.

use std::fs;

use boss_node_runtime::guest::DialError;
use boss_sandbox::container::Network;

use super::*;

const PORTS: &str = "/proc/sys/net/ipv4/ip_local_port_range";

fn with_sysctls(text: &str, sysctls: &[(&str, &str)]) -> Spec {
    let sysctls = sysctls.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    with_container(script("sysctls", text), |container| container.sysctls = sysctls.collect())
}

#[tokio::test]
async fn sysctls_apply_only_to_the_pod() {
    let host_range = fs::read_to_string(PORTS).unwrap();
    let text = format!("echo $(cat {PORTS} /proc/sys/kernel/shm_rmid_forced)");
    let sysctls =
        [("net/ipv4/ip_local_port_range", "20000 20100"), ("kernel.shm_rmid_forced", "1")];
    for own_users in [false, true] {
        let spec = with_container(with_sysctls(&text, &sysctls), |container| {
            container.has_user_namespace = own_users
        });
        assert_eq!(output_of(spec).await, "20000 20100 1\n");
    }
    assert_eq!(fs::read_to_string(PORTS).unwrap(), host_range);
}

/// The kernel rejects the value, so the host is safe even if the checks fail.
#[tokio::test]
async fn the_error_names_a_sysctl_that_cannot_be_set() {
    for (name, network, expected_cause) in [
        ("net.ipv4.tcp_syncookies", Network::None, "Invalid argument"),
        ("net.ipv4.tcp_syncookies", Network::Host, "the node's network"),
        ("net.ipv4.tcp_ecn", Network::None, "not a safe sysctl"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let spec = with_container(with_sysctls("true", &[(name, "x")]), |container| {
            container.network = network
        });
        runtime.prepare(&spec).await.unwrap();
        let error = runtime.start(&spec.id, &Values::default()).await.unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(expected_cause), "{error}");
    }
}

fn with_shared_pid_namespace(attempt: u32, text: &str) -> Spec {
    let mut spec = with_container(script("shared", text), |container| {
        container.has_sibling_containers = true;
        container.shares_processes = true;
    });
    spec.id.attempt = attempt;
    spec.container = format!("c{attempt}");
    spec
}

/// Counts the processes in a PID namespace, excluding zombies.
fn count_processes(namespace: &fs::File) -> usize {
    use std::os::unix::fs::MetadataExt;
    let inode = namespace.metadata().unwrap().ino();
    let pids = boss_base::proc_stat::all_pids().unwrap().into_iter();
    pids.filter(|pid| {
        fs::metadata(format!("/proc/{pid}/ns/pid")).is_ok_and(|metadata| metadata.ino() == inode)
    })
    .filter(|pid| !boss_base::proc_stat::has_exited(*pid))
    .count()
}

#[tokio::test]
async fn containers_share_a_pid_namespace_that_outlives_each_and_ends_with_the_last() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let grace = Duration::from_secs(20);
    let first = with_shared_pid_namespace(1, "(sleep 1001 &); echo ready; exec sleep 1002");
    let second = with_shared_pid_namespace(2, "echo ready; exec sleep 1003");
    start_until_ready(&runtime, &first).await;
    start_until_ready(&runtime, &second).await;
    let namespace =
        fs::File::open(format!("/proc/{}/ns/pid", main_process(&runtime, &second.id).unwrap().pid))
            .unwrap();
    let wait_for_sleep_processes = async |id: &SandboxId, expected: &str| {
        // The shells may not have reached their `exec` yet.
        let text = "echo $(cat /proc/1/comm; ps | grep -o 'sleep 10[0-9][0-9]$' | busybox sort)";
        while exec(&runtime, id, text).await != format!("boss-pause {expected}\n") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    wait_for_sleep_processes(&second.id, "sleep 1001 sleep 1002 sleep 1003").await;
    let pause_view = exec(
        &runtime,
        &second.id,
        "cat /proc/1/mounts | wc -l; ls /proc/1/root/ 2>&1 | grep -c denied",
    )
    .await;
    assert_eq!(pause_view, "1\n1\n", "the pause process must not expose the host");

    runtime.stop(&first.id, grace).await.unwrap();
    runtime.remove(&first.id).await.unwrap();
    let third = with_shared_pid_namespace(3, "echo ready; exec sleep 1004");
    start_until_ready(&runtime, &third).await;
    wait_for_sleep_processes(&third.id, "sleep 1003 sleep 1004").await;

    runtime.stop(&second.id, grace).await.unwrap();
    runtime.stop(&third.id, grace).await.unwrap();
    while count_processes(&namespace) > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(
        run_to_end(&runtime, &with_shared_pid_namespace(4, "cat /proc/1/comm")).await.1,
        "boss-pause\n"
    );
}

#[tokio::test]
async fn the_agent_connects_to_a_pod_that_has_only_loopback() {
    for own_users in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let runtime = provider(dir.path()).await;
        let text = "busybox httpd -p 127.0.0.1:8080 && echo ready && sleep 60";
        let spec = with_container(script("ports", text), |container| {
            container.network = Network::None;
            container.has_user_namespace = own_users;
        });
        start_until_ready(&runtime, &spec).await;
        let guest = runtime.guest(&spec.id);
        let errors = [guest.dial_port(8080).await.err(), guest.dial_port(8081).await.err()];
        runtime.stop(&spec.id, Duration::ZERO).await.unwrap();
        assert!(matches!(errors, [None, Some(DialError::PortClosed)]), "{errors:?}");
    }
}
