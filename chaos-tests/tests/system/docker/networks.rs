//! Tests shared networks, addresses and UDP ports on two nodes, in a tenant's namespace.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod long;

use std::time::Duration;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    docker::{Docker, IMAGE},
    wait,
};
use tokio::net::UdpSocket;

use super::compose::enforce;

const CONNECT: &str = "busybox nc -w 5";

async fn start(docker: &Docker, name: &str, options: &str) {
    docker.run(&format!("run -d --stop-timeout 0 --name {name} {options} {IMAGE} sleep 600")).await;
}

async fn bossctl(docker: &Docker, line: &str) -> String {
    let output = Bossctl::of(&docker.cluster).run(&Vec::from_iter(line.split(' '))).await;
    format!("{}{}", output.stdout, output.stderr).trim().to_owned()
}

async fn field(docker: &Docker, pod: &str, path: &str) -> String {
    let format = format!("jsonpath={{.{path}}}");
    Bossctl::of(&docker.cluster)
        .succeed(&["get", "pod", pod, "-o", &format])
        .await
        .trim()
        .to_owned()
}

async fn restart_agents(docker: &mut Docker, running: &str) {
    for node in 0..2 {
        docker.cluster.kill_node(node);
        docker.cluster.start_node(node);
    }
    let answers = async || {
        let output = docker.cli.run(&["exec", running, "true"]).await;
        wait::holds(output.code == 0, output.stderr)
    };
    docker.cluster.wait("the agent has reconnected", answers).await;
}

#[test]
fn a_container_shares_the_network_of_another_until_that_one_stops() {
    Docker::test_on(2, async |docker| {
        enforce(docker, "baseline").await;
        docker.run("network create net").await;
        start(docker, "owner", "--network net --hostname box").await;
        start(docker, "peer", "--network net").await;
        start(docker, "app", "--network container:owner").await;
        docker.run("exec app busybox httpd").await;
        docker.run(&format!("exec owner {CONNECT} 127.0.0.1 80 -e busybox true")).await;
        docker.run(&format!("exec peer {CONNECT} owner 80 -e busybox true")).await;
        docker.run(&format!("exec peer {CONNECT} owner.net 80 -e busybox true")).await;
        let address = field(docker, "owner", "status.podIP").await;
        let names = docker.run(&format!("exec peer busybox nslookup {address}")).await;
        assert!(names.contains("name = owner.net"), "{names}");
        let chained = format!("run --rm --network container:app {IMAGE} busybox hostname");
        assert_eq!(docker.run(&chained).await, "box");
        conflicting_operations_are_refused(docker).await;
        joining_requires_exec_into_the_owner(docker).await;

        restart_agents(docker, "app").await;
        docker.run("exec app busybox ping -c1 -W5 peer").await;
        docker.run("stop owner").await;
        assert!(!docker.run("exec app cat /proc/net/dev").await.contains("eth0"));
        assert!(docker.fail("restart app").await.contains("non running container"));
        docker.run("start owner").await;
        docker.run("start app").await;
        docker.run("exec app busybox ping -c1 -W5 peer").await;
        docker.run("rm -f owner").await;
        start(docker, "owner", "--network net").await;
        assert!(docker.fail("restart app").await.contains("No such container"));
    });
}

async fn conflicting_operations_are_refused(docker: &Docker) {
    for option in ["-p 80", "-l boss.dev/egress=none", "--sysctl net.ipv4.ip_forward=1"] {
        let line = format!("create --network container:owner {option} {IMAGE} true");
        let refused = docker.fail(&line).await;
        assert!(refused.contains("conflict"), "{option}: {refused}");
    }
    for (line, reason) in [
        ("suspend --hibernate app", "the network of another pod"),
        ("suspend --hibernate owner", "pod app uses its network"),
        ("move app", "the network of pod owner"),
        ("move owner", "pod app uses its network"),
        ("fork app", "cannot be forked"),
    ] {
        let refused = bossctl(docker, line).await;
        assert!(refused.contains(reason), "{line}: {refused}");
    }
}

async fn joining_requires_exec_into_the_owner(docker: &Docker) {
    let role = "
apiVersion: boss.dev/v1
kind: Role
metadata: {name: creator}
rules:
- {verbs: ['*'], resources: [pods]}
- {verbs: [create], resources: [pods/exec], resourceNames: [app, peer]}
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata: {name: creator}
roleRef: {kind: Role, name: creator}
subjects: [{kind: User, name: ann}]";
    let admin = Bossctl::of(&docker.cluster);
    let applied = admin.run_with_input(&["apply", "-f", "-"], role).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let (ann, _) = crate::bossctl::bossctl_for_user(&docker.cluster, &admin, "ann").await;
    for (owner, is_allowed) in [("owner", false), ("peer", true)] {
        let uid = field(docker, owner, "metadata.uid").await;
        let pod = serde_json::json!({
            "apiVersion": "boss.dev/v1", "kind": "Pod", "metadata": {"name": "guest"},
            "spec": {
                "network": {"mode": "nat", "owner": {"name": owner, "uid": uid}},
                "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "600"]}],
            },
        });
        let args = ["apply", "-f", "-"];
        let applied = ann.run_with_input(&args, &pod.to_string()).await;
        assert_eq!(applied.code == 0, is_allowed, "{applied:?}");
    }
    let exec = ann.run(&["exec", "app", "--", "true"]).await;
    assert!(exec.code != 0 && exec.stderr.contains("owner"), "{exec:?}");
}

#[test]
fn the_first_packet_reaches_another_node_and_a_restart_keeps_the_address() {
    Docker::test_on(2, async |docker| {
        docker.run("network create --internal --subnet 172.20.0.0/24 net").await;
        start(docker, "db", "--network net --ip 172.20.0.2").await;
        let address = field(docker, "db", "status.podIP").await;
        let node = field(docker, "db", "spec.nodeName").await;
        bossctl(docker, &format!("cordon {node}")).await;
        let ping =
            |host: &str| format!("run --rm --network net {IMAGE} busybox ping -c1 -W5 {host}");
        docker.run(&ping("db")).await;
        docker.run(&ping("172.20.0.2")).await;
        let taken = docker.fail(&format!("run --network net --ip 172.20.0.2 {IMAGE} true")).await;
        assert!(taken.contains("Address already in use"), "{taken}");
        start(docker, "late", "--network bridge").await;
        assert_ne!(field(docker, "late", "spec.nodeName").await, node);
        docker.run("network connect net late").await;
        docker.run("exec late busybox ping -c1 -W5 db").await;

        bossctl(docker, &format!("uncordon {node}")).await;
        docker.run("restart db").await;
        docker.run(&format!("exec late busybox ping -c1 -W5 {address}")).await;
        docker.run("stop db").await;
        restart_agents(docker, "late").await;
        docker.run("start db").await;
        assert_eq!(field(docker, "db", "status.podIP").await, address);
    });
}

#[test]
fn a_tenant_gets_udp_ports_sysctls_dockerenv_and_setuid_on_volumes() {
    Docker::test(async |docker| {
        enforce(docker, "baseline").await;
        start(docker, "dns", "-p 53/udp --sysctl net.core.somaxconn=777 -v /tools").await;
        assert_eq!(
            docker.run("exec dns cat /.dockerenv /proc/sys/net/core/somaxconn").await,
            "777"
        );
        let mount = docker.run("exec dns busybox grep /tools /proc/mounts").await;
        assert!(mount.contains("nodev") && !mount.contains("nosuid"), "{mount}");

        let server = socket_in(&docker.run("inspect -f {{.State.Pid}} dns").await, 53);
        let published = docker.run("port dns 53/udp").await;
        exchange_datagrams(docker, &server, &published).await;
        docker.serve.restart().await;
        exchange_datagrams(docker, &server, &published).await;
    });
}

/// Binds a port in the network namespace of a process. Debian's BusyBox has no UDP server.
fn socket_in(pid: &str, port: u16) -> UdpSocket {
    let namespace = std::fs::File::open(format!("/proc/{pid}/ns/net")).unwrap();
    let bind = || {
        nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        std::net::UdpSocket::bind(("0.0.0.0", port)).unwrap()
    };
    let socket = std::thread::scope(|scope| scope.spawn(bind).join().unwrap());
    socket.set_nonblocking(true).unwrap();
    UdpSocket::from_std(socket).unwrap()
}

async fn exchange_datagrams(docker: &Docker, server: &UdpSocket, published: &str) {
    let exchange = async || {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut buffer = vec![0; 16_384];
        for length in [1, 0, 9_000] {
            client.send_to(&vec![7; length], published).await.unwrap();
            let (received, source) = server.recv_from(&mut buffer).await.unwrap();
            server.send_to(&buffer[..received], source).await.unwrap();
            assert_eq!(client.recv(&mut buffer).await.unwrap(), length);
        }
    };
    let is_bound = async || {
        let port: u16 = published.rsplit(':').next().unwrap().parse().unwrap();
        let sockets = std::fs::read_to_string("/proc/thread-self/net/udp").unwrap();
        wait::holds(sockets.contains(&format!(":{port:04X} ")), &sockets)
    };
    docker.cluster.wait("the port is published", is_bound).await;
    tokio::time::timeout(Duration::from_secs(30), exchange()).await.unwrap();
}
