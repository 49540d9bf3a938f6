//! Tests the Kubernetes REST API with the real clients.

mod debug;
mod long;
mod objects;
mod streams;
mod workloads;

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    kubernetes_clients::Clients,
};

/// The path of a file beside these tests.
pub(crate) fn script(name: &str) -> String {
    format!("{}/tests/system/rest_api/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Starts one server without nodes. Returns `None` if the clients are not installed.
async fn control_plane() -> Option<(Cluster, Clients)> {
    if !Clients::are_installed() {
        return None;
    }
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let clients = Clients::for_cluster(&cluster).await;
    Some((cluster, clients))
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_http_gets_kubernetes_responses_even_for_bad_input() {
    let Some((_cluster, clients)) = control_plane().await else { return };
    clients.python.succeed(&[script("conventions.py")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_reads_writes_and_watches() {
    let Some((_cluster, clients)) = control_plane().await else { return };
    clients.python.succeed(&[script("typed_client.py")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_find_the_objects_and_the_behaviour_of_kubernetes() {
    let Some((_cluster, clients)) = control_plane().await else { return };
    clients.python.succeed(&[script("controllers.py")]).await;
}
