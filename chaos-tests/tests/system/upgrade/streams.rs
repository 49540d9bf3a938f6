//! Tests calls to nodes between servers and agents of different releases.

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    manifests::{HALF, HALVES, shell_pod},
};
use boss_proto::v1;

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
    for server in [1, 2] {
        let client = cluster.client(server);
        for pod in pods {
            let namespace = "default".to_owned();
            let request = v1::LogsRequest { namespace, name: pod.to_owned(), ..Default::default() };
            let read_log = async || {
                let records = client.logs(request.clone()).await;
                let mut records = records.map_err(|error| error.to_string())?;
                records.message().await.map_err(|status| status.to_string())
            };
            cluster.wait("the agent has reconnected", read_log).await;
            assert_calls_work(&cluster, server, pod).await;
        }
    }
}
