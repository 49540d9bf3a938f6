//! Tests CustomResourceDefinitions.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
};

use super::{follower, in_network_namespace, kubeconfig, run};

fn run_at_follower(script: &'static str, class: &'static str) {
    in_network_namespace(async move || {
        let cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
        let kubeconfig = kubeconfig(&cluster, follower(&cluster).await).await;
        run(&cluster, kubeconfig, script, class).await;
        cluster.assert_states_are_equal().await;
    });
}

#[test]
fn a_follower_responds_as_kube_apiserver_did() {
    run_at_follower("custom_api.py", "Api");
}

#[test]
fn controllers_roles_quotas_and_clients_handle_custom_objects() {
    run_at_follower("custom_cluster.py", "Cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_server_loads_custom_objects_and_the_history_of_deleted_kinds() {
    let mut cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/custom-resource.yaml");
    for (verb, effect) in [("apply", "created"), ("delete", "deleted"), ("apply", "created")] {
        assert_eq!(bossctl.succeed(&[verb, "-f", example]).await.matches(effect).count(), 2);
        cluster.stop_server(1).await;
        cluster.start_server(1);
        cluster.wait_for_server(1).await;
    }
    assert!(bossctl.succeed(&["get", "databases"]).await.contains("postgres"));
}

mod long {
    use boss_chaos_tests::{
        binaries,
        kube::{Components, Kube},
    };

    use super::*;
    use crate::extensions::start;

    #[test]
    fn schemas_past_the_limits_are_rejected_without_an_election() {
        in_network_namespace(async || {
            let cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
            let leader = cluster.leader().await;
            let kubeconfig = kubeconfig(&cluster, follower(&cluster).await).await;
            run(&cluster, kubeconfig, "custom_cluster.py", "Limits").await;
            assert_eq!(cluster.leader().await, leader);
        });
    }

    #[test]
    fn kube_apiserver_still_gives_the_recorded_responses() {
        in_network_namespace(async || {
            // This cluster only provides the script's directory.
            let cluster = Cluster::prepare(Spec { servers: 1, nodes: 0, ..Spec::default() });
            let kube = Kube::start(Components::Api, &[]).await.expect("Kubernetes starts");
            run(&cluster, kube.kubeconfig(), "custom_api.py", "Api").await;
        });
    }

    #[test]
    fn argo_cd_keeps_an_application_in_sync_with_server_side_apply() {
        in_network_namespace(async || {
            let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
            let programs = binaries::find_tool("tools/argo-cd/bin/argocd").with_file_name("");
            let programs = programs.display().to_string();
            run(&cluster, kubeconfig(&cluster, 1).await, "argo_cd.py", &programs).await;
        });
    }

    #[test]
    fn traefik_in_a_pod_routes_by_its_custom_resources() {
        in_network_namespace(async || {
            let cluster = start(1, "tools/python.tar").await;
            let program = binaries::find_tool("tools/traefik/bin/traefik").display().to_string();
            run(&cluster, kubeconfig(&cluster, 1).await, "traefik.py", &program).await;
        });
    }
}
