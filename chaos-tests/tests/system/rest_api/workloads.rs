//! Tests Helm, k9s and kubectl against running containers, and kubectl inside a container.

use std::{fs, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    net, requirements, wait,
};
use serde_json::json;

use super::script;
use crate::containers::cluster;

/// Runs a test on a cluster with one node.
pub(super) fn with_node(test: impl AsyncFnOnce(&Cluster, &Clients) + Send + 'static) {
    if !Clients::are_installed() || !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 1,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async move || {
        let cluster = cluster(spec).await;
        test(&cluster, &Clients::for_cluster(&cluster).await).await;
    })
    .expect("root can create a network namespace");
}

#[test]
fn helm_3_and_4_install_upgrade_roll_back_and_uninstall() {
    with_node(async |_, clients| {
        tokio::join!(
            check_release_lifecycle(clients, &clients.helm3, "three"),
            check_release_lifecycle(clients, &clients.helm4, "four")
        );
    });
}

async fn check_release_lifecycle(clients: &Clients, helm: &Bossctl, name: &str) {
    let chart = script("chart");
    let run = async |args: &[&str]| helm.succeed(&[args, &["--namespace", name]].concat()).await;
    let ready_replicas =
        format!("-n {name} get deployment web -o jsonpath={{.status.readyReplicas}}");
    run(&["install", name, &chart, "--create-namespace", "--wait"]).await;
    assert_eq!(clients.kubectl(&ready_replicas).await, "1");
    let ids = clients.kubectl(&format!("-n {name} get pods -o jsonpath={{..containerID}}")).await;
    assert!(ids.starts_with("boss://"), "{ids}");
    assert!(
        clients.kubectl(&format!("-n {name} get deployments -o wide")).await.contains("SELECTOR")
    );
    run(&["upgrade", name, &chart, "--set", "replicas=2", "--wait"]).await;
    assert_eq!(clients.kubectl(&ready_replicas).await, "2");
    run(&["rollback", name, "1", "--wait"]).await;
    assert!(run(&["history", name]).await.contains("Rollback to 1"));
    helm.succeed(&["create", "sample"]).await;
    run(&["install", "sample", "./sample", "--set", "replicaCount=0", "--wait"]).await;
    run(&["uninstall", name, "sample", "--wait"]).await;
    assert_eq!(
        clients.kubectl(&format!("-n {name} get deployments,services,secrets -o name")).await,
        ""
    );
}

#[test]
fn k9s_and_kubectl_show_measure_and_drain_running_pods() {
    with_node(async |cluster, clients| {
        let k9s = clients.in_terminal(
            cluster,
            "k9s",
            &["--headless", "--splashless", "--command", "pods"],
        );
        clients.helm4.succeed(&["install", "shop", &script("chart"), "--wait"]).await;
        clients.kubectl("rollout status deployment/web").await;
        k9s.wait_for_text("web-").await;
        k9s.wait_for_text("Running").await;
        let node = cluster.node_name(0);
        assert!(clients.kubectl("top pods --containers").await.contains(" main "));
        assert!(clients.kubectl("top nodes").await.contains(node));
        assert!(clients.kubectl(&format!("describe node {node}")).await.contains(" web-"));
        assert!(clients.kubectl("describe pods -l app=web").await.contains("Started"));
        clients
            .python
            .succeed(&[&script("typed_client.py"), "TypedClient.test_every_list_can_be_read"])
            .await;

        clients
            .kubectl("create poddisruptionbudget web --selector=app=web --min-available=1")
            .await;
        let drain = clients.kubectl.start(&["drain", node], None);
        let is_blocked =
            async || wait::holds(drain.stderr().contains("disruption budget"), drain.stderr());
        cluster.wait("the budget refuses the eviction", is_blocked).await;
        clients.kubectl("delete poddisruptionbudget web").await;
        assert!(drain.wait().await.stdout.contains("drained"));
    });
}

#[test]
fn in_cluster_clients_find_the_api_even_after_an_upgrade() {
    with_node(async |cluster, clients| {
        // Install a certificate without the `kubernetes` names, as an earlier release issued it.
        // The server must replace it.
        cluster.replace_certificate_with_names(1, Duration::from_secs(86_400), |name| {
            !name.starts_with("kubernetes")
        });
        let address = format!("--server=https://{}", cluster.addresses(1).api);
        let by_name =
            [&address, "--tls-server-name=kubernetes.default.svc", "get", "--raw", "/readyz"];
        // The server may present the old certificate only briefly, so detect the renewal in its
        // log.
        let has_renewed = async || {
            let log = cluster.log_of("server-1");
            wait::holds(log.contains("renewed this server's certificate"), "not logged yet")
        };
        cluster.wait("the server renews its certificate", has_renewed).await;
        let ready = clients.kubectl.run(&by_name).await;
        assert_eq!(ready.code, 0, "{ready:?}");
        clients
            .kubectl("create rolebinding robot --clusterrole=view --serviceaccount=default:default")
            .await;
        clients.kubectl("label namespace default boss.dev/enforce=privileged").await;
        let script = "d=/var/run/secrets/kubernetes.io/serviceaccount; /kubectl get pods -o name && /kubectl auth whoami \
                      -s https://kubernetes.default.svc --certificate-authority=$d/ca.crt --token=$(cat $d/token)";
        let kubectl = fs::canonicalize(Clients::path("kubectl")).expect("kubectl is installed");
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "inside" },
            "spec": {
                "restartPolicy": "Never",
                "volumes": [{ "name": "kubectl", "hostPath": { "path": kubectl } }],
                "containers": [{
                    "name": "main", "image": "localhost/shell", "imagePullPolicy": "Never", "command": ["sh", "-c", script],
                    "volumeMounts": [{ "name": "kubectl", "mountPath": "/kubectl", "readOnly": true }],
                }],
            },
        });
        let created =
            clients.kubectl.run_with_input(&["create", "-f", "-"], &pod.to_string()).await;
        assert_eq!(created.code, 0, "{created:?}");
        let bossctl = Bossctl::of(cluster);
        let has_finished = async || {
            let log = bossctl.run(&["logs", "inside"]).await;
            let is_complete = log.stdout.starts_with("pod/inside\n")
                && log.stdout.contains("system:serviceaccount:default:default");
            wait::holds(is_complete, format!("{log:?}"))
        };
        cluster.wait("kubectl in the pod gets its responses", has_finished).await;
    });
}
