//! Tests that exec and log streams whose receiver does not read block neither writes nor
//! heartbeats.

use std::time::Duration;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{HALF, HALVES, role_for, shell_pod, with_restart_policy},
    wait,
};
use boss_client::{Client, Exec};
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{self, LogRecord},
};
use boss_verify::records::record;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tonic::Streaming;

use crate::exec::{is_running, session_server_id, wait_for_exit};

const WRITES: usize = 1_000;
/// The number of concurrent writes.
const WRITERS: usize = 8;
/// Enough stalled readers to fill any flow-control window between servers.
const READERS: usize = 4;
/// More than all buffers between a caller and its process can hold.
const FLOOD_BYTES: usize = 64 << 20;
/// A send that blocks this long has hit a full flow-control window.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends writes to one server, which forwards them to the leader, and returns the total duration.
async fn time_writes(cluster: &Cluster, id: u64, round: &str) -> Duration {
    let api = cluster.admin_at(id);
    let started = Instant::now();
    let writes = (0..WRITES).map(|number| {
        let api = api.clone();
        let name = format!("{round}-{number}");
        async move {
            let written = api.create(record("default", &name, "x")).await;
            written.unwrap_or_else(|error| panic!("{name} was not written: {error}"));
        }
    });
    stream::iter(writes).buffer_unordered(WRITERS).collect::<Vec<()>>().await;
    started.elapsed()
}

/// Starts an exec that never reads its input, and writes to it until the stream stalls.
async fn flood(client: &Client) -> Exec {
    let start = v1::ExecStart {
        namespace: "default".to_owned(),
        name: "loud".to_owned(),
        command: vec!["sleep".to_owned(), "600".to_owned()],
        ..v1::ExecStart::default()
    };
    let program = client.exec(start).await.expect("the exec starts");
    let input = program.input();
    for _ in 0..FLOOD_BYTES >> 16 {
        match tokio::time::timeout(STALL_TIMEOUT, input.write(vec![b'x'; 1 << 16])).await {
            Ok(accepted) => assert!(accepted, "the exec has ended"),
            Err(_stalled) => return program,
        }
    }
    panic!("{FLOOD_BYTES} unread bytes are buffered without backpressure");
}

/// Follows a log, but reads only its first line.
pub(crate) async fn follow_log(client: &Client, pod: &str) -> Streaming<LogRecord> {
    let request = v1::LogsRequest {
        namespace: "default".to_owned(),
        name: pod.to_owned(),
        follow: true,
        ..v1::LogsRequest::default()
    };
    let mut records = client.logs(request).await.expect("the logs are readable");
    assert!(records.message().await.expect("the log is readable").is_some());
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_block_neither_writes_nor_heartbeats() {
    let cluster = Cluster::start(Spec { servers: 3, nodes: 2, ..Spec::default() }).await;
    let admin = cluster.admin();
    // Make the server with the node's session the leader, so that forwarded writes share a path
    // with the streams.
    let leader = session_server_id(&cluster, "node-1");
    cluster
        .client(leader)
        .transfer_leader(Some(leader))
        .await
        .expect("the leadership transfer succeeds");
    assert_eq!(cluster.leader().await, leader);
    let follower =
        cluster.server_ids().find(|id| *id != leader).expect("the cluster has three servers");
    let mut pod =
        shell_pod("loud", "yes 'a line that nobody reads' | head -c 33554432; exec sleep 600");
    let spec = pod.spec.get_or_insert_default();
    spec.node_selector.insert(HALF.to_owned(), HALVES[0].to_owned());
    admin.create(pod).await.expect("the create succeeds");
    cluster.wait_for_phase("loud", "Running").await;
    let sessions = ["node-1", "node-2"].map(|node| session_count(&cluster, node));

    let before = time_writes(&cluster, follower, "before").await;
    let client = cluster.client(follower);
    let program = flood(&client).await;
    let readers =
        stream::iter(0..READERS).then(|_| follow_log(&client, "loud")).collect::<Vec<_>>().await;
    // Other requests of the same client are not blocked either.
    let node = Key::cluster(Kind::Node, "node-1");
    tokio::time::timeout(STALL_TIMEOUT, client.get(&node))
        .await
        .expect("the client's streams do not block its other requests")
        .expect("the node exists");
    let with_streams = time_writes(&cluster, follower, "beside").await;
    assert!(
        with_streams < before * 2 + Duration::from_secs(2),
        "{with_streams:?} with streams, {before:?} without"
    );

    assert_eq!(
        ["node-1", "node-2"].map(|node| session_count(&cluster, node)),
        sessions,
        "a node lost its session"
    );
    drop((program, readers));
}

/// Returns how many sessions the node has opened.
fn session_count(cluster: &Cluster, node: &str) -> usize {
    cluster.log_of(node).matches("session open").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_with_unread_output_ends_when_its_permission_is_revoked() {
    let cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    let admin = cluster.admin();
    admin.create(shell_pod("host", "exec sleep 600")).await.expect("the create succeeds");
    cluster.wait_for_phase("host", "Running").await;
    let (role, binding) = role_for("ann", &["create"], &["pods/exec"]);
    admin.create(role).await.expect("the create succeeds");
    let file = cluster.dir().join("pid");
    let script = format!("echo $$ > {}; exec yes", file.display());
    for id in cluster.server_ids() {
        admin.create(binding.clone()).await.expect("the create succeeds");
        let start = v1::ExecStart {
            namespace: "default".to_owned(),
            name: "host".to_owned(),
            command: ["/bin/sh", "-c", script.as_str()].map(str::to_owned).into(),
            ..v1::ExecStart::default()
        };
        let program = cluster.user_client("ann", id).exec(start).await.expect("the exec starts");
        cluster
            .wait("the process has started", async || {
                if is_running(&file) { Ok(()) } else { Err("not yet") }
            })
            .await;
        admin.delete::<v1::RoleBinding>("default", "ann").await.expect("the delete succeeds");
        wait_for_exit(&cluster, &file).await;
        drop(program);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_log_has_no_gap_when_the_container_restarts_while_the_server_is_down() {
    let mut cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let [proceed_file, restarted_file] = ["go", "again"].map(|name| cluster.dir().join(name));
    let script = format!(
        "if [ -e {0} ]; then echo three; touch {1}; exec sleep 600; fi; echo one; until [ -e {0} ]; do sleep 0.05; done; echo two",
        proceed_file.display(),
        restarted_file.display()
    );
    let pod = with_restart_policy(shell_pod("twice", &script), "Always");
    cluster.admin().create(pod).await.expect("the create succeeds");
    cluster.wait_for_phase("twice", "Running").await;
    let bossctl = Bossctl::of(&cluster);
    let readers = [&["logs", "-f", "twice"][..], &["logs", "-f", "--prefix", "twice"]];
    let readers = readers.map(|args| bossctl.start(args, None));
    let wait_for_output = async |cluster: &Cluster, expected: &str| {
        for reader in &readers {
            let is_shown = async || {
                let text = reader.stdout().replace("[pod/twice] ", "");
                wait::holds(text == expected, format!("{text}{}", reader.stderr()))
            };
            cluster.wait("all lines are shown", is_shown).await;
        }
    };
    wait_for_output(&cluster, "one\n").await;
    let server = cluster.running_servers()[0];
    cluster.kill_server(server);
    std::fs::write(&proceed_file, "").expect("the file is writable");
    cluster.wait("the container has restarted", async || std::fs::metadata(&restarted_file)).await;
    cluster.start_server(server);
    wait_for_output(&cluster, "one\ntwo\nthree\n").await;
}
