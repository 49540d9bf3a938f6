//! Tests the harness's network namespaces: partitions, loss and delay take effect, and nothing
//! outlives the run.

use std::{fs, time::Duration};

use boss_chaos_tests::{
    cluster::{Cluster, Isolation, Placement, Spec, or_fail},
    manifests::record,
    nemesis::{Family, find_leader},
    net::{self, Host, Network, PacketDelay, PartitionKind, Rules},
    process::{Exit, Process},
    requirements,
    run_dir::RunDir,
    wait,
};
use tokio::time::timeout;

/// The timeout for steps that may need an election.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Seconds to wait for a packet before it counts as dropped.
const PACKET_TIMEOUT: &str = "2";

/// Returns whether `from` can reach `to` and get a reply.
async fn can_reach(network: &Network, from: Host, to: Host) -> bool {
    let namespace = network.namespace(from).expect("the host exists");
    // "Connection refused" proves reachability; a timeout does not.
    let script = format!(
        "timeout {PACKET_TIMEOUT} bash -c 'exec 3<>/dev/tcp/{}/9' 2>&1 | grep -q refused",
        to.address()
    );
    let line = namespace.command_line(&["sh", "-c", &script]);
    let mut command = std::process::Command::new(&line[0]);
    let process = Process::spawn(command.args(&line[1..])).expect("the process starts");
    or_fail(process.wait(TIMEOUT).await) == Exit::Code(0)
}

#[test]
fn network_rules_take_effect_and_namespaces_are_removed_after_the_run() {
    if !requirements::are_met(&[]) {
        return;
    }
    let first = Host::server(1);
    let second = Host::server(2);
    let result = net::in_new_namespaces(async || {
        let run_dir = RunDir::create().expect("the run directory can be created");
        let network = Network::create(run_dir.path(), &[first, second], &[])
            .await
            .expect("the network can be created");
        let namespace = network.namespace(first).expect("the host exists");
        assert!(
            can_reach(&network, first, second).await && can_reach(&network, second, first).await
        );

        let mut rules = Rules::default();
        rules.cut(PartitionKind::Isolate(1).links(&[1, 2], &[]));
        network.set_rules(&rules).await.expect("the network rules can be applied");
        assert!(!can_reach(&network, first, second).await);
        let mut lossy = Rules::default();
        PartitionKind::Isolate(1)
            .links(&[1, 2], &[])
            .into_iter()
            .for_each(|link| lossy.set_loss(link, 10));
        network.set_rules(&lossy).await.expect("the network rules can be applied");
        network.throttle(second, Some(256)).await.expect("the bandwidth limit can be set");
        let reached = wait::until("the hosts reach each other again", TIMEOUT, async || {
            wait::holds(can_reach(&network, first, second).await, "still unreachable")
        });
        or_fail(reached.await);
        network.throttle(second, None).await.expect("the bandwidth limit can be set");
        namespace
    });
    let namespace = result.expect("root can create a network namespace");
    assert!(
        fs::metadata(namespace.command_line(&[])[1].trim_start_matches("--net=")).is_err(),
        "the process that held the namespace has exited"
    );
}

#[test]
fn packets_are_delayed_as_configured() {
    if !requirements::are_met(&[Family::Delay]) {
        return;
    }
    let first = Host::server(1);
    let second = Host::server(2);
    let result = net::in_new_namespaces(async || {
        let run_dir = RunDir::create().expect("the run directory can be created");
        let network = Network::create(run_dir.path(), &[first, second], &[first, second])
            .await
            .expect("the network can be created");
        assert!(
            can_reach(&network, first, second).await && can_reach(&network, second, first).await
        );
        let relay = network.relay(first).expect("the host has a delay link");
        for reorder in [false, true] {
            relay
                .set_delay(PacketDelay { delay_ms: 300, jitter_ms: 100, reorder })
                .expect("the link accepts commands");
            for (from, to) in [(first, second), (second, first)] {
                let started = tokio::time::Instant::now();
                assert!(can_reach(&network, from, to).await);
                assert!(started.elapsed() >= Duration::from_millis(300), "{:?}", started.elapsed());
            }
        }
        relay.set_delay(PacketDelay::default()).expect("the link accepts commands");
        let undelayed = wait::until("the delay is removed", TIMEOUT, async || {
            let started = tokio::time::Instant::now();
            let reached = can_reach(&network, first, second).await;
            wait::holds(
                reached && started.elapsed() < Duration::from_millis(300),
                format!("{:?}", started.elapsed()),
            )
        });
        or_fail(undelayed.await);
    });
    result.expect("root can create a network namespace");
}

#[test]
fn an_isolated_leader_is_replaced_and_rejoins() {
    if !requirements::are_met(&[]) {
        return;
    }
    let placement = Placement::Isolated(Isolation::default());
    net::in_new_namespaces(async || {
        isolate_leader(Spec { servers: 3, nodes: 1, placement, ..Spec::default() }).await
    })
    .expect("root can create a network namespace");
}

async fn isolate_leader(spec: Spec) {
    let cluster = Cluster::start(spec).await;
    let leader = cluster.leader().await;
    let servers: Vec<u64> = cluster.server_ids().collect();
    let network = cluster.network().expect("the cluster has its own network");
    let mut rules = Rules::default();
    rules.cut(PartitionKind::Isolate(leader).links(&servers, &[]));
    network.set_rules(&rules).await.expect("the network rules can be applied");
    let other =
        servers.iter().copied().find(|id| *id != leader).expect("the cluster has three servers");
    let written = cluster.wait("the majority accepts writes", async || {
        let api = cluster.admin_at(other);
        api.create(record("meanwhile", "x")).await.map(drop).map_err(|status| status.to_string())
    });
    written.await;
    assert_ne!(find_leader(&cluster).await, Some(leader));
    let isolated = cluster.admin_at(leader);
    let read = timeout(
        Duration::from_secs(3),
        isolated.get::<boss_proto::v1::ServiceAccount>("default", "meanwhile"),
    );
    assert!(!matches!(read.await, Ok(Ok(_))), "an isolated server must not serve reads");

    network.set_rules(&Rules::default()).await.expect("the network rules can be applied");
    cluster.wait_for_server(leader).await;
    cluster.assert_states_are_equal().await;
}
