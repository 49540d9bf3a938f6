//! Egress rules. The tests connect only to their own servers; metadata service addresses are only
//! looked up in the ruleset.

use boss_node_network::Servers;

use super::*;

/// Returns whether a pod with this egress list can fetch `url`. Asserts that a failure is an
/// immediate rejection.
async fn reaches(node: &Node, uid: &str, egress: &[&str], url: &str) -> bool {
    let text = format!("busybox wget -qO- http://{url}/hostname");
    let egress = egress.iter().map(|target| (*target).to_owned()).collect();
    let output = node.output_of(&pod(uid, &text, |container| container.egress = egress)).await;
    if let Err(error) = &output {
        let is_refused = error.contains("Connection refused") || error.contains("bad address");
        assert!(is_refused, "expected an immediate rejection: {error}");
    }
    output.is_ok()
}

#[test]
fn a_pod_reaches_only_the_targets_in_its_egress_list() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let external_host = ExternalHost::connect();
        std::fs::write(dir.path().join("hostname"), "outside").unwrap();
        let _servers =
            [external_host.serve(8080, dir.path()), external_host.serve(8081, dir.path())];
        machine::resolve_all_to(dir.path(), machine::EXTERNAL_IP.parse().unwrap());
        wait_for_server(&format!("{}:8080", machine::EXTERNAL_IP)).await;
        wait_for_server(&format!("{}:8081", machine::EXTERNAL_IP)).await;
        let node = Node::start(dir.path()).await;
        let cases: [(&str, &[&str], &str, bool); 19] = [
            ("default", &[], "192.0.2.2:8080", true),
            ("internet", &["internet"], "192.0.2.2:8080", true),
            ("none", &["none"], "192.0.2.2:8080", false),
            ("network", &["192.0.2.0/24"], "192.0.2.2:8080", true),
            ("elsewhere", &["10.0.0.0/8", "203.0.113.1"], "192.0.2.2:8080", false),
            ("port", &["192.0.2.2:8080"], "192.0.2.2:8080", true),
            ("other-port", &["192.0.2.2:8080"], "192.0.2.2:8081", false),
            ("network-port", &["192.0.2.0/24:8080", "[2001:db8::/32]:80"], "192.0.2.2:8080", true),
            ("network-other-port", &["192.0.2.0/24:8080"], "192.0.2.2:8081", false),
            ("any-network-port", &["0.0.0.0/0:8080", "::/0:80"], "any.example:8080", true),
            ("wildcard", &["*.Shop.example."], "a.eu.shop.example:8080", true),
            ("wildcard-port", &["*.shop.example:8080"], "eu.shop.example:8081", false),
            ("wildcard-apex", &["*.shop.example"], "shop.example:8080", false),
            ("public", &["internet", "no-cluster"], "192.0.2.2:8080", true),
            ("public-port", &["0.0.0.0/0:8080", "no-cluster"], "192.0.2.2:8080", true),
            ("public-other-port", &["0.0.0.0/0:8080", "no-cluster"], "192.0.2.2:8081", false),
            ("name", &["shop.example"], "shop.example:8080", true),
            ("name-port", &["shop.example:8080"], "shop.example:8081", false),
            ("other-name", &["shop.example"], "other.example:8080", false),
        ];
        for (uid, egress, url, expected) in cases {
            assert_eq!(reaches(&node, uid, egress, url).await, expected, "{uid}");
        }
    });
}

#[test]
fn pods_reach_other_namespaces_only_if_their_egress_list_allows_it() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let web = server("web", |_| {});
        let address = format!("{}:80", node.run(&web).await);
        wait_for_server(&address).await;
        assert!(reaches(&node, "same", &["none"], &address).await);
        let text = format!("busybox wget -qO- http://{address}/hostname");
        let mut other = pod("other", &text, |_| {});
        other.namespace = "elsewhere".to_owned();
        assert!(node.output_of(&other).await.is_err());
        let mut open =
            pod("open", &text, |container| container.egress = vec!["0.0.0.0/0".to_owned()]);
        open.namespace = "elsewhere".to_owned();
        assert_eq!(node.output_of(&open).await.as_deref(), Ok("web"));
    });
}

#[test]
fn a_pod_with_no_cluster_reaches_only_the_pods_and_services_that_it_lists() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        // A pod CIDR that the entry `internet` would cover.
        let node = Node::start_as(dir.path(), "f00dface", "198.51.100.0/24").await;
        let web = node.run(&server("web", |_| {})).await;
        let address = format!("{web}:80");
        wait_for_server(&address).await;
        node.networks.set_services(vec![services::service("web", services::WEB, &[web])]).await;
        let by_ipv6 = format!("[fd0b:55e::{web}]:80");
        let cases: [(&str, &str, bool); 14] = [
            ("0.0.0.0/0:80", &address, false),
            ("0.0.0.0/0", "web:8000", false),
            ("::/0", &by_ipv6, false),
            ("internet", &address, false),
            ("internet", &by_ipv6, false),
            ("internet", "web:8000", false),
            ("internet", "198.51.100.1:30080", false),
            (&address, &address, true),
            ("10.207.0.9", "10.207.0.9:8000", true),
            ("10.207.0.0/24:8000", "web:8000", true),
            ("10.207.0.0/24:80", "web:8000", false),
            ("web", "web:8000", true),
            ("web.default.svc.cluster.local:8000", "web:8000", true),
            ("web.other", "web:8000", false),
        ];
        for (index, (entry, url, expected)) in cases.into_iter().enumerate() {
            let uid = format!("client-{index}");
            let actual = reaches(&node, &uid, &[entry, "no-cluster"], url).await;
            assert_eq!(actual, expected, "{url} with {entry}");
        }
    });
}

#[test]
fn only_a_pod_with_a_service_account_reaches_the_api_servers() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let external_host = ExternalHost::connect();
        std::fs::write(dir.path().join("hostname"), "server").unwrap();
        let _servers =
            [external_host.serve(7400, dir.path()), external_host.serve(7401, dir.path())];
        wait_for_server(&format!("{}:7400", machine::EXTERNAL_IP)).await;
        wait_for_server(&format!("{}:7401", machine::EXTERNAL_IP)).await;
        let node = Node::start(dir.path()).await;
        let [api, peers] = [7400, 7401]
            .map(|port| [(machine::EXTERNAL_IP.parse::<IpAddr>().unwrap(), port).into()].into());
        node.networks.set_servers(Servers { api, peers }).await;
        let everything = ["0.0.0.0/0"];
        assert!(!reaches(&node, "api", &everything, "192.0.2.2:7400").await);
        assert!(!reaches(&node, "peer", &everything, "192.0.2.2:7401").await);
        let message = node.networks.watch_warnings().recv().await.unwrap().message;
        assert!(message.contains("192.0.2.2:740"), "{message}");
        for (port, expected) in [(7400, true), (7401, false)] {
            let text = format!("busybox wget -qO- http://192.0.2.2:{port}/hostname");
            let spec = pod(&format!("speaks-{port}"), &text, |container| {
                container.allows_api_access = true
            });
            assert_eq!(node.output_of(&spec).await.is_ok(), expected, "{port}");
        }
    });
}

#[test]
fn metadata_services_are_refused_before_anything_is_allowed() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        node.run(&server("open", |container| container.egress = vec!["0.0.0.0/0".to_owned()]))
            .await;
        let rules = machine::run("nft", &["list", "chain", "inet", "bossf00d", "from_pod"]);
        // nft wraps long lists.
        let flat = rules.split_whitespace().collect::<Vec<_>>().join(" ");
        let (before_policies, after_policies) = flat.split_once("iifgroup vmap").unwrap();
        for address in ["169.254.0.0/16", "100.100.100.200", "168.63.129.16", "fd00:ec2::254"] {
            assert!(
                before_policies.contains(address) && !after_policies.contains(address),
                "{flat}"
            );
        }
        assert_eq!(before_policies.matches("goto refuse").count(), 4, "{flat}");
        assert_eq!(
            before_policies.matches("udp dport 8472").count(),
            2,
            "the VXLAN port must be blocked: {flat}"
        );
        assert!(!before_policies.contains("accept"), "{flat}");
    });
}

#[test]
fn unknown_hosts_and_rejected_connections_are_reported_after_the_pod_has_exited() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let _external_host = ExternalHost::connect();
        machine::resolve_all_to(dir.path(), machine::EXTERNAL_IP.parse().unwrap());
        let node = Node::start(dir.path()).await;
        let egress = ["known.example", "no-such.example:443", "no-pod.default.svc.cluster.local"];
        assert!(!reaches(&node, "short", &egress, "192.0.2.2:8080").await);
        node.runtime.resources.release_network(&"short".into());
        let mut warnings = node.networks.watch_warnings();
        for (reason, expected_text) in
            [("ConnectionRefused", "192.0.2.2:8080"), ("UnknownHost", "host no-such.example,")]
        {
            let warning = tokio::time::timeout(TIMEOUT, warnings.recv()).await.unwrap().unwrap();
            assert_eq!((warning.pod.as_str(), warning.reason), ("short", reason));
            assert!(warning.message.contains(expected_text), "{warning:?}");
        }
    });
}

#[test]
fn a_pod_does_not_inherit_the_dns_based_rules_of_a_reused_address() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let external_host = ExternalHost::connect();
        std::fs::write(dir.path().join("hostname"), "outside").unwrap();
        let _servers = external_host.serve(8080, dir.path());
        machine::resolve_all_to(dir.path(), machine::EXTERNAL_IP.parse().unwrap());
        wait_for_server("192.0.2.2:8080").await;
        let node = Node::start(dir.path()).await;
        node.output_of(&pod("first", "true", |_| {})).await.unwrap();
        // Simulate an entry left by an earlier pod that had the next address.
        let element = "{ 10.99.0.3 . 192.0.2.2 timeout 1h }";
        machine::run("nft", &["add", "element", "inet", "bossf00d", "named_v4", element]);
        assert!(!reaches(&node, "next", &["shop.example"], "192.0.2.2:8080").await);
        assert_eq!(node.runtime.address(&"next".into()), Some([10, 99, 0, 3].into()));
    });
}
