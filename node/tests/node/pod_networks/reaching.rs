//! Whom a pod reaches, and who reaches it.

use super::*;

#[test]
fn a_pod_has_an_address_of_its_own_at_which_others_find_it() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let web = server("web", |_| {});
        let address = node.run(&web).await;
        assert!(address.to_string().starts_with("10.99.0."), "{address}");
        assert_eq!(ask_until_there(&format!("{address}:80")).await, "web", "the node reaches it");
        let text = format!(
            "ip -o -4 addr show eth0 | grep -o '10[.][0-9.]*'; cat /etc/hosts | grep other; \
             busybox wget -qO- http://{address}/hostname"
        );
        let other = pod("other", &text, |_| {});
        let said = node.say(&other).await.unwrap();
        let own = node.runtime.address(&other.id.pod_uid()).unwrap();
        assert_eq!(said, format!("{own}\n{own}\tother\nweb"));
        assert_ne!(own, address);
    });
}

#[test]
fn a_pod_reaches_the_outside_by_name_through_a_resolver_that_only_its_node_reaches() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let outside = Outside::connect();
        std::fs::write(dir.path().join("hostname"), "outside").unwrap();
        let _served = outside.serve(8080, dir.path());
        machine::resolve_all_to(dir.path(), machine::OUTSIDE.parse().unwrap());
        ask_until_there(&format!("{}:8080", machine::OUTSIDE)).await;
        let node = Node::start(dir.path()).await;
        let text = "cat /etc/resolv.conf; busybox wget -qO- http://shop.example:8080/hostname";
        let said = node.say(&pod("out", text, |_| {})).await.unwrap();
        let domains = "default.svc.cluster.local svc.cluster.local cluster.local example";
        let expected = format!("nameserver 10.99.0.1\nsearch {domains}\noptions ndots:5\noutside");
        assert_eq!(said, expected);
    });
}

#[test]
fn variables_tell_a_pod_its_address() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let mut spec = pod("told", "echo $OWN", |_| {});
        spec.env.push(("OWN".to_owned(), boss_sandbox::container::POD_ADDRESS.to_owned()));
        let said = node.say(&spec).await.unwrap();
        assert_eq!(Some(said), node.runtime.address(&spec.id.pod_uid()).map(|it| it.to_string()));
    });
}

#[test]
fn any_user_binds_low_ports_in_every_network_namespace_of_a_pod() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let text = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
        for (uid, network, own_users, expected) in [
            ("none", Network::None, false, "0"),
            ("users", Network::None, true, "0"),
            ("nat", Network::Nat, false, "0"),
            ("host", Network::Host, false, "1024"),
        ] {
            let spec = pod(uid, text, |it| (it.network, it.own_users) = (network, own_users));
            assert_eq!(node.say(&spec).await.as_deref(), Ok(expected), "{uid}");
        }
    });
}

#[test]
fn the_files_in_etc_are_readable_whatever_the_umask_of_the_agent() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
        let node = Node::start(dir.path()).await;
        let text = "echo $(stat -c %a / /etc/hostname /etc/hosts /etc/resolv.conf)";
        let said = node.say(&pod("reads", text, |it| it.security.user = Some(101))).await;
        assert_eq!(said.as_deref(), Ok("755 644 644 644"));
    });
}
