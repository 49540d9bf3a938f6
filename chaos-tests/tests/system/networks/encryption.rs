//! Tests the encryption of pod traffic between two machines, by counting the packets that they send.

use boss_chaos_tests::{
    bossctl_run::{Bossctl, Output},
    cluster::{Cluster, Isolation, Placement, Spec},
    net::{self, Host},
    requirements, wait,
};
use boss_proto::v1;

use super::{SERVER, SERVICE};

/// Counts pod traffic that leaves a machine unencrypted, after all other rules.
const COUNTER: &str = "nft 'table inet capture { counter clear {}; chain sent { \
    type filter hook postrouting priority 1000; oifname != eth0 accept; \
    udp dport 8472 counter name clear; ip daddr 10.208.0.0/12 counter name clear; }; }'";

/// The pods `one` and `two` on two machines.
struct Pair {
    bossctl: Bossctl,
    cluster: Cluster,
    /// The address of `two`.
    address: String,
}

impl Pair {
    async fn start() -> Self {
        let placement = Placement::Isolated(Isolation::default());
        let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
        let cluster = crate::containers::cluster(spec).await;
        let bossctl = Bossctl::of(&cluster);
        let server = |name: &str, half: &str| SERVER.replace("NAME", name).replace("HALF", half);
        let text = [SERVICE, &server("one", "odd"), &server("two", "even")].join("---\n");
        let applied = bossctl.run_with_input(&["apply", "-f", "-"], &text).await;
        assert_eq!(applied.code, 0, "{applied:?}");
        cluster.wait_for_phase("one", "Running").await;
        let two = cluster.wait_for_phase("two", "Running").await;
        let pair = Self { bossctl, cluster, address: two.status.unwrap_or_default().pod_ip };
        // Packets without a route of their own must have a way out.
        pair.wait_on_both(&format!(
            "ip route replace default via {} && {COUNTER}",
            Host::HUB.address()
        ))
        .await;
        pair.wait_for_connection().await;
        assert!(pair.has_sent_in_the_clear().await);
        pair
    }

    async fn shell(&self, node: usize, script: &str) -> Output {
        let namespace = self.cluster.network().and_then(|all| all.namespace(Host::node(node)));
        let line = namespace.expect("the node is isolated").command_line(&["sh", "-c", script]);
        let program = Bossctl::of(&self.cluster).with_program("env".into(), Vec::new());
        program.run(&line).await
    }

    async fn wait_on_both(&self, script: &str) {
        for node in 0..2 {
            let succeeds = async || {
                let output = self.shell(node, script).await;
                wait::holds(output.code == 0, format!("{output:?}"))
            };
            self.cluster.wait(script, succeeds).await;
        }
    }

    async fn annotate(&self, annotation: &str) {
        self.bossctl.succeed(&["annotate", "namespace", "boss-system", annotation]).await;
    }

    async fn encrypt(&self) {
        self.annotate("boss.dev/network-encryption=wireguard").await;
        self.wait_on_both(
            "nft list tables | grep _encryption && ! ip link show type vxlan | grep boss \
             && nft reset counter inet capture clear",
        )
        .await;
    }

    async fn has_sent_in_the_clear(&self) -> bool {
        let list = "nft list counter inet capture clear";
        let outputs = [self.shell(0, list).await, self.shell(1, list).await];
        outputs.iter().any(|output| !output.stdout.contains("packets 0 "))
    }

    async fn exec(&self, script: &str) -> Result<(), String> {
        let output = self.bossctl.run(&["exec", "one", "--", "sh", "-c", script]).await;
        wait::holds(output.code == 0, format!("{output:?}"))
    }

    async fn connect(&self) -> Result<(), String> {
        self.exec(&format!("busybox nc -w 1 {} 8080 -e true", self.address)).await
    }

    async fn wait_for_connection(&self) {
        self.cluster
            .wait("a pod reaches the other node's pod", async || self.connect().await)
            .await;
    }

    async fn status(&self, node: usize) -> v1::NodeStatus {
        let name = self.cluster.node_name(node).to_owned();
        let node = self.cluster.admin().get::<v1::Node>("", &name).await;
        node.expect("the node exists").status.unwrap_or_default()
    }
}

#[test]
fn with_or_without_wireguard_no_pod_traffic_is_sent_in_the_clear() {
    if requirements::are_met(&[]) {
        net::in_new_namespaces(async || check_on_and_off().await)
            .expect("root can create a network namespace");
    }
}

async fn check_on_and_off() {
    let pair = Pair::start().await;
    pair.encrypt().await;
    if pair.shell(0, "ip link add probe type wireguard").await.code == 0 {
        pair.wait_for_connection().await;
    } else {
        let is_reported = async || {
            let conditions = format!("{:?}", pair.status(0).await.conditions);
            wait::holds(conditions.contains("WireGuardUnavailable"), conditions)
        };
        pair.cluster.wait("the node reports that it lacks WireGuard", is_reported).await;
        assert!(pair.connect().await.is_err());
    }
    assert!(!pair.has_sent_in_the_clear().await);
    pair.annotate("boss.dev/network-encryption-").await;
    pair.wait_on_both("! nft list tables | grep _encryption").await;
    pair.wait_for_connection().await;
}

/// Runs on the emulated host, whose kernel has WireGuard.
mod kvm {
    use super::*;
    use crate::networks::{node_port, responding_pods};

    #[test]
    fn encrypted_traffic_outlives_agents_damage_and_key_rotation() {
        net::in_new_namespaces(async || check_tunnel().await)
            .expect("root can create a network namespace");
    }

    async fn check_tunnel() {
        let mut pair = Pair::start().await;
        pair.encrypt().await;
        pair.wait_for_connection().await;
        let large = "busybox head -c 300000 /dev/zero >/etc/large";
        pair.bossctl.succeed(&["exec", "two", "--", "sh", "-c", large]).await;
        for host in [pair.address.clone(), format!("[fd0b:55e::{}]", pair.address)] {
            let download = format!("busybox wget -qO /dev/null http://{host}:8080/large");
            assert_eq!(pair.exec(&download).await, Ok(()));
        }

        let port = node_port(&pair.cluster, "web").await;
        let key = pair.status(0).await.wireguard_public_key;
        pair.cluster.kill_node(0);
        assert_eq!(responding_pods(0, port).await.map(|pods| pods.len()), Ok(2));
        pair.cluster.start_node(0);
        pair.wait_on_both("ip link del $(ip -br link show type wireguard | cut -d' ' -f1)").await;
        pair.wait_for_connection().await;
        assert_eq!(pair.status(0).await.wireguard_public_key, key);

        pair.annotate("boss.dev/network-key-lifetime=30s").await;
        let has_rotated =
            async || wait::holds(pair.status(0).await.wireguard_public_key != key, "the same key");
        pair.cluster.wait("the key is replaced", has_rotated).await;
        pair.wait_for_connection().await;
        assert!(!pair.has_sent_in_the_clear().await);

        pair.annotate("boss.dev/network-encryption-").await;
        pair.wait_on_both("ip link show type vxlan | grep boss").await;
        pair.wait_for_connection().await;
    }
}
