//! Startup failures, shutdown, and the plain HTTP port.

use std::{net::SocketAddr, sync::Arc};

use boss_base::{clock::SystemClock, pki::CertificateAuthority};
use boss_proto::{ids::ClusterId, ids::ServerId, v1::WatchRequest};
use boss_raft::config::Store;
use boss_server::app::{App, BuildError, Environment};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::Code;

use crate::support::*;

pub(crate) async fn http_get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_a_cluster_is_live_but_not_ready() {
    let mut cluster = Cluster::prepare(1);
    cluster.configs[0].initialize = false;
    let _running = cluster.run(0).await.unwrap();
    let http = cluster.configs[0].listen.http;
    assert!(http_get(http, "/livez").await.starts_with("HTTP/1.1 200"));
    let response = http_get(http, "/readyz").await;
    assert!(
        response.starts_with("HTTP/1.1 503") && response.contains("no formed cluster"),
        "{response}"
    );
    assert!(http_get(http, "/nothing").await.starts_with("HTTP/1.1 404"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_permissions_work_once_a_new_cluster_is_ready() {
    let cluster = Cluster::prepare(1);
    let _running = cluster.run(0).await.unwrap();
    let http = cluster.configs[0].listen.http;
    while !http_get(http, "/readyz").await.starts_with("HTTP/1.1 200") {}
    get(&mut cluster.admin(0), key("Namespace", "", "default")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_server_notifies_its_watchers_and_exits_cleanly() {
    let mut cluster = Cluster::start(1).await;
    assert!(http_get(cluster.configs[0].listen.http, "/readyz").await.starts_with("HTTP/1.1 200"));
    let mut registry = cluster.admin(0);
    let request = WatchRequest { kind: "Pod".into(), ..Default::default() };
    let mut events = registry.watch(request).await.unwrap().into_inner();
    let running = cluster.running.remove(0);
    running.shutdown.cancel();
    let ended = async {
        loop {
            if let Err(status) = events.message().await {
                break status;
            }
        }
    };
    let status = tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    assert_eq!(
        (status.code(), error_info(&status).reason.as_str()),
        (Code::Unavailable, "SHUTTING_DOWN")
    );
    tokio::time::timeout(TIMEOUT, running.exit).await.unwrap().unwrap().unwrap();

    // The server restarts from its existing data, and `--initialize` has no effect.
    let restarted = cluster.run(0).await.unwrap();
    cluster.running.push(restarted);
    eventually("the restarted server", || {
        let mut registry = cluster.admin(0);
        async move { get(&mut registry, key("Namespace", "", "default")).await.is_ok() }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_restarts_with_and_without_a_state_store() {
    let mut cluster = Cluster::prepare(1);
    cluster.configs[0].store = Store::None;
    let mut cluster = cluster.start_all().await;
    let state_dir = data_dir(&cluster, 0).join("state");
    create(&mut cluster.admin(0), object("kind: ConfigMap\nmetadata: {name: kept}")).await.unwrap();
    assert!(!state_dir.exists(), "no state directory exists without a store");
    for store in [Store::None, Store::Sled, Store::None] {
        let running = cluster.running.remove(0);
        running.shutdown.cancel();
        tokio::time::timeout(TIMEOUT, running.exit).await.unwrap().unwrap().unwrap();
        cluster.configs[0].store = store;
        let restarted = cluster.run(0).await.unwrap();
        cluster.running.push(restarted);
        eventually("the previously written object", || {
            let mut registry = cluster.admin(0);
            async move { get(&mut registry, key("ConfigMap", "default", "kept")).await.is_ok() }
        })
        .await;
        assert!(
            store == Store::None || state_dir.exists(),
            "the state directory exists with a store"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_names_a_port_in_use() {
    let cluster = Cluster::prepare(1);
    let taken = std::net::TcpListener::bind(cluster.configs[0].listen.peer).unwrap();
    let error = cluster.run(0).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, BuildError::Listen(_)) && !error.is_configuration());
    assert!(error.to_string().contains(&taken.local_addr().unwrap().to_string()), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_another_server_or_cluster_is_rejected() {
    let mut cluster = Cluster::prepare(2);
    let startup_error = async |cluster: &Cluster| {
        let error = cluster.run(0).await.map(|_| ()).unwrap_err();
        assert!(error.is_configuration(), "{error}");
        error.to_string()
    };
    let original = cluster.configs[0].clone();
    cluster.configs[0].tls = cluster.configs[1].tls.clone();
    assert!(startup_error(&cluster).await.contains("server/2"));
    cluster.configs[0] = original.clone();
    cluster.configs[0].cluster_id = ClusterId::from("other-cluster");
    assert!(startup_error(&cluster).await.contains("is for cluster"));
    cluster.configs[0] = original.clone();
    std::fs::write(&original.tls.certificate, "nonsense").unwrap();
    assert!(startup_error(&cluster).await.contains("server.crt"));
    let (certificate, _key) =
        issue(&CertificateAuthority::generate(CLUSTER).unwrap(), "server", "1", &[]);
    std::fs::write(&original.tls.certificate, certificate).unwrap();
    startup_error(&cluster).await;
    cluster.configs[1].token_keys = vec![original.tls.key.clone()];
    let error = cluster.run(1).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, BuildError::TokenKey(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_directory_of_another_cluster_or_server_is_rejected() {
    let mut cluster = Cluster::start(1).await;
    let running = cluster.running.remove(0);
    running.shutdown.cancel();
    tokio::time::timeout(TIMEOUT, running.exit).await.unwrap().unwrap().unwrap();
    let other = Cluster::prepare(2);
    let mut mixed = other;
    mixed.configs[1].data_dir = data_dir(&cluster, 0);
    let error = mixed.run(1).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, BuildError::Raft(_)) && !error.is_configuration(), "{error}");
    assert_ne!(mixed.configs[1].id, ServerId(1));
    assert!(error.to_string().contains("server"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_cannot_be_built_leaves_nothing_running() {
    let cluster = Cluster::prepare(1);
    std::fs::create_dir_all(data_dir(&cluster, 0)).unwrap();
    std::fs::write(data_dir(&cluster, 0).join("log"), "a file in place of the directory").unwrap();
    let environment = Environment::new(Arc::new(SystemClock), None);
    let tasks = environment.tasks.clone();
    let error = App::build(cluster.configs[0].clone(), environment).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, BuildError::Raft(_)), "{error}");
    assert_eq!(tasks.running(), Vec::<String>::new());
}
