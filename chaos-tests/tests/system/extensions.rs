//! Tests admission webhooks and policies, job queues, the proxy subresources, APIServices and
//! fast-sandbox's kinds. The scenarios are the scripts in extensions/.

mod custom_resources;

use std::path::PathBuf;

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    kube,
    kubernetes_clients::Clients,
    net, requirements,
};

/// The scripts and classes for policies, queues and tokens that kube-apiserver passes too.
const SHARED: [(&str, &str); 3] =
    [("policies.py", "Policies"), ("queues.py", "Requests"), ("in_cluster.py", "Reviews")];

fn in_network_namespace(scenario: impl AsyncFnOnce() + Send + 'static) {
    if requirements::are_met(&[]) && Clients::are_installed() {
        net::in_new_namespaces(async move || {
            kube::prepare_network().expect("the network namespace can be configured");
            scenario().await;
        })
        .expect("root can create a network namespace");
    }
}

async fn start(servers: usize, image: &str) -> Cluster {
    let cluster = Cluster::start(Spec { servers, ..Spec::default() }).await;
    let image = binaries::find_tool(image).display().to_string();
    Bossctl::of(&cluster).succeed(&["image", "import", &image]).await;
    cluster
}

/// Writes the administrator's kubeconfig for one server.
async fn kubeconfig(cluster: &Cluster, server: u64) -> PathBuf {
    let text = Bossctl::of(cluster).succeed(&["context", "export", "--kubeconfig"]).await;
    let address = &cluster.addresses(server).api;
    let text = cluster
        .server_ids()
        .fold(text, |text, id| text.replace(&cluster.addresses(id).api, address));
    let path = cluster.dir().join("kubeconfig");
    std::fs::write(&path, text).expect("the run's directory is writable");
    path
}

async fn run(cluster: &Cluster, kubeconfig: PathBuf, script: &str, argument: &str) {
    let mut variables = vec![
        ("KUBECONFIG", kubeconfig),
        ("KUBECTL", Clients::path("kubectl")),
        ("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")),
    ];
    variables.extend(["HTTPS_PROXY", "https_proxy"].map(|name| (name, PathBuf::new())));
    let script = format!("{}/tests/system/extensions/{script}", env!("CARGO_MANIFEST_DIR"));
    let python = Bossctl::of(cluster).with_program(Clients::path("python"), variables);
    python.succeed(&["-B", &script, argument]).await;
}

async fn follower(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().await;
    cluster.running_servers().into_iter().find(|id| *id != leader).expect("a follower runs")
}

#[test]
fn webhooks_review_the_writes_that_a_follower_forwards() {
    in_network_namespace(async || {
        let cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
        let kubeconfig = kubeconfig(&cluster, follower(&cluster).await).await;
        run(&cluster, kubeconfig, "admission.py", "Admission").await;
    });
}

#[test]
fn webhooks_proxies_and_fast_sandbox_work_with_running_pods() {
    in_network_namespace(async || {
        let cluster = start(1, "tools/python.tar").await;
        let kubeconfig = kubeconfig(&cluster, 1).await;
        for (script, class) in [
            ("sandboxes.py", "Webhooks"),
            ("deletions.py", "Deletions"),
            ("proxies.py", "Proxies"),
            ("sandboxes.py", "FastSandbox"),
        ] {
            run(&cluster, kubeconfig.clone(), script, class).await;
        }
    });
}

#[test]
fn policies_and_the_requests_of_job_queues_get_the_answers_of_kubernetes() {
    in_network_namespace(async || {
        let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
        for (script, class) in SHARED {
            run(&cluster, kubeconfig(&cluster, 1).await, script, class).await;
        }
    });
}

#[test]
fn gates_extended_resources_and_the_api_service_work_with_running_pods() {
    in_network_namespace(async || {
        let cluster = start(1, "tools/python.tar").await;
        for (script, class) in [("queues.py", "Nodes"), ("in_cluster.py", "Pods")] {
            run(&cluster, kubeconfig(&cluster, 1).await, script, class).await;
        }
    });
}

mod long {
    use boss_chaos_tests::kube::{Components, Kube};

    use super::*;

    #[test]
    fn kube_apiserver_passes_the_same_webhook_tests() {
        in_network_namespace(async || {
            // This cluster only provides the script's directory.
            let cluster = Cluster::prepare(Spec { servers: 1, nodes: 0, ..Spec::default() });
            let kube = Kube::start(Components::Api, &[]).await.expect("Kubernetes starts");
            run(&cluster, kube.kubeconfig(), "admission.py", "Admission").await;
        });
    }

    #[test]
    fn kubernetes_passes_the_same_tests_of_policies_and_job_queues() {
        in_network_namespace(async || {
            let cluster = Cluster::prepare(Spec { servers: 1, nodes: 0, ..Spec::default() });
            let kube = Kube::start(Components::ControlPlane, &[]).await.expect("Kubernetes starts");
            for (script, class) in SHARED {
                run(&cluster, kube.kubeconfig(), script, class).await;
            }
        });
    }

    #[test]
    fn a_kopf_operator_and_its_webhooks_outlive_two_leaders() {
        in_network_namespace(async || {
            let mut cluster = start(3, "tools/kopf.tar").await;
            for argument in ["install", "before"] {
                run(&cluster, kubeconfig(&cluster, 1).await, "widgets.py", argument).await;
            }
            for widget in ["second-leader", "third-leader"] {
                let survivor = kubeconfig(&cluster, follower(&cluster).await).await;
                let leader = cluster.leader().await;
                cluster.kill_server(leader);
                run(&cluster, survivor, "widgets.py", widget).await;
                cluster.start_server(leader);
            }
        });
    }
}
