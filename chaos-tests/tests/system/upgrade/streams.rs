//! Tests calls to nodes between servers and agents of different releases.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{HALF, HALVES, shell_pod},
    wait,
};

use super::release_dir;
use crate::node_calls::{SCRIPT, assert_calls_work};

#[tokio::test(flavor = "multi_thread")]
async fn old_and_new_servers_reach_old_and_new_agents() {
    let mut cluster = Cluster::prepare(Spec { servers: 3, nodes: 2, ..Spec::default() });
    cluster.use_release(&release_dir());
    let mut cluster = cluster.bring_up().await;
    let pods = ["on-new-agent", "on-old-agent"];
    for (name, half) in pods.into_iter().zip(HALVES) {
        let mut pod = shell_pod(name, SCRIPT);
        pod.spec.get_or_insert_default().node_selector.insert(HALF.to_owned(), half.to_owned());
        cluster.admin().create(pod).await.expect("the create succeeds");
        cluster.wait_for_phase(name, "Running").await;
    }
    cluster.upgrade_server(1).await;
    cluster.upgrade_node(0).await;
    let bossctl = Bossctl::of(&cluster);
    for server in [1, 2] {
        for pod in pods {
            // Through this server only. A new leader learns where an agent is from its next heartbeat.
            let read_log = async || {
                let output =
                    bossctl.run(&["--server", &cluster.addresses(server).api, "logs", pod]).await;
                wait::holds(output.code == 0, output.stderr)
            };
            cluster.wait("the agent has reconnected", read_log).await;
            assert_calls_work(&cluster, server, pod).await;
        }
    }
}
