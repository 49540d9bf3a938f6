//! Connectivity to and from pods.

use super::*;

#[test]
fn a_pod_has_its_own_address_and_is_reachable_there() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let web = server("web", |_| {});
        let address = node.run(&web).await;
        assert!(address.to_string().starts_with("10.99.0."), "{address}");
        assert_eq!(wait_for_server(&format!("{address}:80")).await, "web", "the node reaches it");
        let text = format!(
            "ip -o -4 addr show eth0 | grep -o '10[.][0-9.]*'; cat /etc/hosts | grep other; \
             busybox wget -qO- http://{address}/hostname"
        );
        let other = pod("other", &text, |_| {});
        let output = node.output_of(&other).await.unwrap();
        let other_address = node.runtime.address(&other.id.pod_uid()).unwrap();
        assert_eq!(output, format!("{other_address}\n{other_address}\tother\nweb"));
        assert_ne!(other_address, address);
        let link = node.networks.link(&web.id.pod_uid()).unwrap();
        let ipv6 = std::fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
        assert!(!ipv6.contains(&link), "the host's end has no link-local address: {ipv6}");
    });
}

#[test]
fn a_pod_resolves_external_names_through_the_nodes_loopback_resolver() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let external_host = ExternalHost::connect();
        std::fs::write(dir.path().join("hostname"), "outside").unwrap();
        let _server = external_host.serve(8080, dir.path());
        machine::resolve_all_to(dir.path(), machine::EXTERNAL_IP.parse().unwrap());
        wait_for_server(&format!("{}:8080", machine::EXTERNAL_IP)).await;
        let node = Node::start(dir.path()).await;
        let text = "cat /etc/resolv.conf; busybox wget -qO- http://shop.example:8080/hostname";
        let output = node.output_of(&pod("out", text, |_| {})).await.unwrap();
        let domains = "default.svc.cluster.local svc.cluster.local cluster.local example";
        let expected = format!("nameserver 10.99.0.1\nsearch {domains}\noptions ndots:5\noutside");
        assert_eq!(output, expected);
    });
}

#[test]
fn an_environment_variable_can_hold_the_pods_address() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let mut spec = pod("told", "echo $OWN", |_| {});
        spec.env.push(("OWN".to_owned(), boss_sandbox::container::POD_ADDRESS.to_owned()));
        let output = node.output_of(&spec).await.unwrap();
        assert_eq!(
            Some(output),
            node.runtime.address(&spec.id.pod_uid()).map(|address| address.to_string())
        );
    });
}

#[test]
fn any_user_binds_low_ports_in_every_network_namespace_of_a_pod() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let text = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
        for (uid, network, own_users, expected) in [
            ("none", Network::None, false, "0"),
            ("users", Network::None, true, "0"),
            ("nat", Network::Nat, false, "0"),
            ("host", Network::Host, false, "1024"),
        ] {
            let spec = pod(uid, text, |container| {
                (container.network, container.has_user_namespace) = (network, own_users)
            });
            assert_eq!(node.output_of(&spec).await.as_deref(), Ok(expected), "{uid}");
        }
    });
}

#[test]
fn the_files_in_etc_are_readable_whatever_the_umask_of_the_agent() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
        let node = Node::start(dir.path()).await;
        let text = "echo $(stat -c %a / /etc/hostname /etc/hosts /etc/resolv.conf)";
        let output = node
            .output_of(&pod("reads", text, |container| container.security.user = Some(101)))
            .await;
        assert_eq!(output.as_deref(), Ok("755 644 644 644"));
    });
}
