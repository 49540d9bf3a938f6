//! Host ports that are forwarded to pods.

use boss_node_runtime::Error;
use boss_sandbox::container::Port;

use super::*;

fn host_port(host: u16, is_udp: bool) -> Port {
    Port { host, container: if is_udp { 53 } else { 80 }, is_udp, address: None }
}

#[test]
fn a_published_port_reaches_the_pod_from_outside_and_from_the_node() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let external_host = ExternalHost::connect();
        let node = Node::start(dir.path()).await;
        let web = server("web", |container| container.ports = vec![host_port(8080, false)]);
        node.run(&web).await;
        for address in ["127.0.0.1:8080", "192.0.2.1:8080", "10.99.0.1:8080", "[::1]:8080"] {
            assert_eq!(wait_for_server(address).await, "web", "{address}");
        }
        let url = format!("http://{}:8080/hostname", machine::HOST_IP);
        assert_eq!(external_host.output_of(&["busybox", "wget", "-qO-", &url]), "web");

        let second = server("second", |container| container.ports = vec![host_port(8080, false)]);
        let Err(Error::Waiting(wait_reason)) = node.runtime.prepare(&second).await else {
            panic!("expected a port conflict")
        };
        assert!(
            wait_reason.message.contains("port 8080/TCP of the node is in use by another pod"),
            "{wait_reason:?}"
        );
        node.remove(&web).await;
        while node.runtime.prepare(&second).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        node.runtime.start(&second.id, &Values::default()).await.unwrap();
        assert_eq!(wait_for_server("127.0.0.1:8080").await, "second");
        node.remove(&second).await;
    });
}

#[test]
fn a_port_in_use_by_another_program_is_reported() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let _taken = std::net::TcpListener::bind("0.0.0.0:8080").unwrap();
        let web = server("web", |container| container.ports = vec![host_port(8080, false)]);
        let Err(Error::Waiting(wait_reason)) = node.runtime.prepare(&web).await else {
            panic!("expected a port conflict")
        };
        assert!(
            wait_reason
                .message
                .contains("port 8080/TCP of the node is taken by another program: stop"),
            "{wait_reason:?}"
        );
    });
}

#[test]
fn a_udp_client_follows_a_published_port_to_its_new_pod() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        // Once the first rules exist, conntrack records flows, including those that reach no pod.
        node.output_of(&pod("early", "true", |_| {})).await.unwrap();
        let clients = ["127.0.0.1:5353", "10.99.0.1:5353", "[::1]:5353"].map(UdpClient::connect);
        clients.iter().for_each(|client| assert!(!client.is_answered()));
        for name in ["first", "second"] {
            let echo =
                pod(name, "sleep 1000", |container| container.ports = vec![host_port(5353, true)]);
            node.run(&echo).await;
            let _echo_server = node.start_udp_echo(&echo, 53).await;
            for client in &clients {
                client.wait_until_answered().await;
            }
            node.remove(&echo).await;
        }
    });
}

#[test]
fn a_port_published_on_loopback_is_not_translated_for_other_hosts() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let port = Port { address: Some([127, 0, 0, 1].into()), ..host_port(8080, false) };
        node.run(&server("web", |container| container.ports = vec![port])).await;
        assert_eq!(wait_for_server("127.0.0.1:8080").await, "web");
        assert_eq!(fetch_hostname("10.99.0.1:8080"), None);
        let rules = machine::run("nft", &["list", "chain", "inet", "bossf00d", "arriving"]);
        let (before, _) = rules.split_once("8080").unwrap();
        assert!(before.contains("ip daddr 127.0.0.0/8 accept"), "{rules}");
    });
}
