//! A packet that arrives while a table is rewritten gets the verdict of the old or the new rules.

use std::{
    net::UdpSocket,
    sync::atomic::{AtomicBool, Ordering},
    thread::JoinHandle,
};

use boss_base::tasks::OnExit;
use boss_proto::v1::{AllowList, AllowRule, NetworkRulesUpdate, PodNetworkRules, PortRange};
use boss_sandbox::container::Port;

use super::{
    services::{node_object, service},
    *,
};

const ROUNDS: u32 = 60;
const SERVICE: &str =
    "clusterIP: 10.207.0.9, type: NodePort, ports: [{port: 53, nodePort: 30053, protocol: UDP}]";

/// Sends datagrams from port 4000 as fast as possible, until it is dropped.
struct Flood {
    is_done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Flood {
    fn start(namespace: &Path, targets: [String; 2]) -> Self {
        let namespace = std::fs::File::open(namespace).unwrap();
        let targets: [std::net::SocketAddr; 2] = targets.map(|target| target.parse().unwrap());
        let is_done = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_done);
        let thread = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            let socket = UdpSocket::bind("0.0.0.0:4000").unwrap();
            for target in targets.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
                // The probe's rules drop the packet, which makes the call fail.
                let _ = socket.send_to(&[], target);
            }
        });
        Self { is_done, thread: Some(thread) }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Lets the pod `isolated` receive only on one TCP port.
fn isolation(port: u32) -> NetworkRulesUpdate {
    let ports = vec![PortRange { protocol: "TCP".to_owned(), first: port, last: port }];
    let ingress = Some(AllowList { rules: vec![AllowRule { ports, ..Default::default() }] });
    let pod = PodNetworkRules { uid: "isolated".to_owned(), ingress, ..Default::default() };
    NetworkRulesUpdate { pods: vec![pod], ..Default::default() }
}

fn packets(counter: &str) -> u64 {
    let listing = machine::run("nft", &["list", "counter", "inet", "probe", counter]);
    listing
        .split_whitespace()
        .skip_while(|word| *word != "packets")
        .nth(1)
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn no_packet_is_refused_untranslated_or_leaked_while_the_rules_change() {
    in_private_namespaces(async || {
        let dir = tempfile::tempdir().unwrap();
        let _external_host = ExternalHost::connect();
        let node = Node::start(dir.path()).await;
        let port = Port { host: 5300, container: 53, is_udp: true, address: None };
        let open = node.run(&server("open", |container| container.ports = vec![port])).await;
        let isolated = node.run(&server("isolated", |_| {})).await;
        let client = server("client", |_| {});
        let endpoints = [open, isolated, node.run(&client).await];
        let rewrite = async |round: u32| {
            node.networks.update_policies(isolation(80 + round), round == 0, 0);
            let other = format!("10.99.{}.0/24", 1 + round % 2);
            let nodes = [
                node_object("f00dface", "10.99.0.0/24", machine::HOST_IP),
                node_object("far", &other, machine::EXTERNAL_IP),
            ];
            node.networks.set_nodes(&nodes).await;
            let endpoints = &endpoints[round as usize % 2..];
            node.networks.set_services(vec![service("dns", SERVICE, endpoints)]).await;
        };
        let networks = node.networks.clone();
        node.tasks.spawn("policies", OnExit::Log, async move { networks.run_policy_sync().await });
        rewrite(0).await;
        let has_policies = || machine::run("nft", &["list", "tables"]).contains("_policies");
        wait_until("the policy is enforced", has_policies).await;

        // A dropped packet leaves no conntrack entry, so each datagram is the first of a connection.
        let probe = format!(
            "table inet probe {{
                counter translated {{}}; counter untranslated {{}}; counter leaked {{}}
                counter allowed {{}}; counter not_refused {{}}
                chain after_dnat {{
                    type filter hook output priority -50
                    udp sport 4000 ct status dnat counter name translated drop
                    udp sport 4000 counter name untranslated drop
                }}
                chain after_policies {{
                    type filter hook forward priority filter - 7
                    udp sport 4000 ip daddr {isolated} counter name leaked drop
                    udp sport 4000 counter name allowed
                }}
                chain after_egress {{
                    type filter hook forward priority filter + 5
                    udp sport 4000 counter name not_refused drop
                }}
            }}"
        );
        machine::run("nft", &[&probe]);
        let from_node = ["10.99.0.1:30053", "10.99.0.1:5300"].map(str::to_owned);
        let floods = [
            Flood::start(Path::new("/proc/thread-self/ns/net"), from_node),
            Flood::start(
                &node.namespace_of(&client).await,
                [open, isolated].map(|pod| format!("{pod}:53")),
            ),
        ];
        for round in 1..ROUNDS {
            rewrite(round).await;
        }
        drop(floods);
        assert!(packets("translated") > 0 && packets("allowed") > 0);
        let refused = packets("allowed") - packets("not_refused");
        assert_eq!([refused, packets("untranslated"), packets("leaked")], [0; 3]);
    });
}
