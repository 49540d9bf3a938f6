//! Tests that containers, Services and volumes of the last release keep working through an upgrade,
//! which triggers no rollout.

use std::collections::BTreeMap;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    http, inspect, manifests,
    net::{self, Host},
    requirements, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

use super::{release_dir, wait_for_newest_apply_version};

const KUBERNETES_DEPLOYMENT: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: imported}
spec:
  selector: {matchLabels: {app: imported}}
  template:
    metadata: {labels: {app: imported}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: localhost/shell
        imagePullPolicy: Never
        command: [sleep, '300']
";

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: open}
spec: {podSelector: {matchLabels: {app: greeting}}, ingress: [{}]}
";

#[test]
fn containers_services_and_volumes_outlive_an_upgrade() {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async || upgrade().await).expect("root can create a network namespace");
}

async fn upgrade() {
    let spec = Spec {
        servers: 3,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let mut cluster = Cluster::prepare(spec);
    cluster.use_release(&release_dir());
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.isolate_machines(spec.placement).await;
    let mut cluster = cluster.bring_up().await;
    let old = Bossctl::of(&cluster).with_release(&release_dir());
    let new = Bossctl::of(&cluster);
    apply_all(&old).await;
    old.succeed(&["exec", "counter-0", "--", "sh", "-c", "echo kept > /data/file"]).await;
    old.run_with_input(&["apply", "-f", "-"], POLICY).await;
    let before = processes(&cluster).await;

    for id in cluster.server_ids() {
        cluster.upgrade_server(id).await;
        assert_served(&cluster, &old).await;
    }
    wait_for_newest_apply_version(&cluster).await;
    new.succeed(&["wait", "networkpolicy/open", "--for=condition=Enforced"]).await;
    for index in 0..2 {
        cluster.upgrade_node(index).await;
        assert_served(&cluster, &old).await;
    }
    new.succeed(&["wait", "networkpolicy/open", "--for=condition=Enforced"]).await;
    apply_all(&new).await;
    assert_eq!(processes(&cluster).await, before, "nothing was restarted or replaced");

    new.succeed(&["delete", "pods", "--all"]).await;
    cluster
        .wait("every pod has a replacement that runs", async || {
            let current = processes(&cluster).await;
            let running = current.values().flatten().count();
            wait::holds(running == before.len(), format!("{current:?}"))
        })
        .await;
    assert_served(&cluster, &new).await;
}

async fn apply_all(bossctl: &Bossctl) {
    for example in ["service.yaml", "stateful-set.yaml"] {
        bossctl.succeed(&["apply", "-f", &manifests::example(example)]).await;
    }
    let applied = bossctl.run_with_input(&["apply", "-f", "-"], KUBERNETES_DEPLOYMENT).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    for workload in ["deployment/greeting", "deployment/imported", "statefulset/counter"] {
        bossctl.succeed(&["rollout", "status", workload]).await;
    }
}

/// Returns the PID of each pod, keyed by the pod's UID.
async fn processes(cluster: &Cluster) -> BTreeMap<String, Option<String>> {
    let (pods, _) = cluster.admin().list::<v1::Pod>("default").await.expect("pods can be listed");
    let entry = |pod: &v1::Pod| {
        let process = inspect::process_of(pod).map(|process| process.pid.to_string());
        (pod.metadata.clone().unwrap_or_default().uid, process)
    };
    pods.iter().map(entry).collect()
}

/// Waits until the Service responds on every node and the volume has its file.
async fn assert_served(cluster: &Cluster, bossctl: &Bossctl) {
    cluster
        .wait("the Service responds and the file exists", async || {
            let service = cluster.admin().get::<v1::Service>("default", "greeting").await;
            let service = service.map_err(|status| status.to_string())?;
            let port = service.spec.unwrap_or_default().ports[0].node_port;
            for node in 0..2 {
                let address = format!("{}:{port}", Host::node(node).address());
                http::get(&address, "/hostname").await.map_err(|error| error.to_string())?;
            }
            let read = bossctl.run(&["exec", "counter-0", "--", "cat", "/data/file"]).await;
            wait::holds(read.stdout == "kept\n", format!("{read:?}"))
        })
        .await;
}
