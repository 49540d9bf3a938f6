//! Tests that calls to a node share a tunnel, and that their limits hold across servers.

use std::{cell::Cell, fs, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{role_for, shell_pod},
    wait,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use tonic::Code;

use crate::streams::follow_log;

pub(crate) const SCRIPT: &str = "echo started; exec sleep 600";

/// Uses exec, logs, copies and file operations through one server, on a pod that runs [`SCRIPT`].
pub(crate) async fn assert_calls_work(cluster: &Cluster, server: u64, pod: &str) {
    let bossctl = Bossctl::of(cluster);
    let server = ["--server", cluster.addresses(server).api.as_str()];
    let run = async |args: &[&str]| bossctl.succeed(&[&server[..], args].concat()).await;
    assert_eq!(run(&["exec", pod, "echo", "ran"]).await, "ran\n");
    assert_eq!(run(&["logs", pod]).await, "started\n");

    let [source, uploaded, downloaded] = ["source", "uploaded", "downloaded"]
        .map(|name| cluster.dir().join(name).display().to_string());
    // More than one flow-control window.
    let content = "x".repeat(300_000);
    fs::write(&source, &content).expect("the file is writable");
    let in_pod = format!("{pod}:{uploaded}");
    run(&["cp", &source, &in_pod]).await;
    run(&["cp", &in_pod, &downloaded]).await;
    assert!(fs::read_to_string(&downloaded).expect("the file is readable") == content);
    assert!(run(&["file", "read", &in_pod]).await == content);
    for path in [uploaded, downloaded] {
        fs::remove_file(path).expect("the file can be removed");
    }
}

async fn start_pod(cluster: &Cluster) {
    cluster.admin().create(shell_pod("host", SCRIPT)).await.expect("the create succeeds");
    cluster.wait_for_phase("host", "Running").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_gets_no_more_streams_by_using_several_servers() {
    let cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    start_pod(&cluster).await;
    let (role, binding) = role_for("ann", &["get"], &["pods/log"]);
    cluster.admin().create(role).await.expect("the create succeeds");
    cluster.admin().create(binding).await.expect("the create succeeds");
    let ann: Vec<_> = cluster.server_ids().map(|id| cluster.user_client("ann", id)).collect();
    let mut open = Vec::new();
    // The pod's first stream is not counted.
    for client in ann.iter().cycle().take(1 + 32) {
        open.push(follow_log(client, "host").await);
    }
    let mut waiting = Box::pin(follow_log(&ann[0], "host"));
    assert!(timeout(Duration::from_secs(1), &mut waiting).await.is_err(), "the limit is 32");
    open.pop();
    let mut newest = waiting.await;

    // The last of these exceeds the pod's limit of 48.
    let admin = cluster.client(2);
    for _ in 0..17 {
        open.push(follow_log(&admin, "host").await);
    }
    let evicted = newest.message().await.expect_err("the stream is evicted");
    assert_eq!(evicted.code(), Code::ResourceExhausted, "{evicted}");
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_load_balancer_the_tunnel_has_its_own_connection() {
    let cluster = Cluster::prepare(Spec { servers: 3, nodes: 1, ..Spec::default() });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let balancer = listener.local_addr().expect("the socket is bound");
    let servers = [1, 2, 3].map(|id| cluster.addresses(id).api.clone());
    let layout = cluster.layout();
    for (id, api) in (1..).zip(&servers) {
        for (path, prefix) in [
            (layout.node_directory(&layout.plan().nodes[0]).join("node.toml"), ""),
            (
                layout.server_directory(cluster.addresses(id)).join("server.toml"),
                "[advertise]\napi = ",
            ),
        ] {
            let text = fs::read_to_string(&path).expect("the file is readable");
            let text =
                text.replace(&format!("{prefix}\"{api}\""), &format!("{prefix}\"{balancer}\""));
            fs::write(path, text).expect("the file is writable");
        }
    }
    // Connections go to the servers in turn, or only to this one.
    let only = Cell::new(None);
    let mut connections = JoinSet::new();
    let balancing = async {
        for turn in (0..servers.len()).cycle() {
            let (mut agent, _) = listener.accept().await.expect("the listener works");
            if let Ok(mut server) = TcpStream::connect(&servers[only.get().unwrap_or(turn)]).await {
                connections.spawn(async move { copy_bidirectional(&mut agent, &mut server).await });
            }
        }
    };
    let calling = Box::pin(async {
        let mut cluster = cluster.bring_up().await;
        start_pod(&cluster).await;
        assert_calls_work(&cluster, 1, "host").await;

        // The session moves if the load balancer no longer picks its server.
        only.set(Some(0));
        cluster.kill_node(0);
        let sessions = |cluster: &Cluster| cluster.log_of("node-1").matches("session open").count();
        let before = sessions(&cluster);
        cluster.start_node(0);
        cluster
            .wait("the agent is back", async || wait::holds(sessions(&cluster) > before, ""))
            .await;
        only.set(Some(1));
        assert_eq!(Bossctl::of(&cluster).succeed(&["logs", "host"]).await, "started\n");
        assert!(cluster.log_of("node-1").contains("but others can"));
    });
    tokio::select! {
        () = calling => {}
        () = balancing => unreachable!("the cycle has no end"),
    }
}
