//! Agent sessions over real TLS: authorization, heartbeat confirmation and log routing.
#![expect(clippy::disallowed_methods, reason = "the test helpers create gRPC statuses")]

mod agent;
mod cluster;

use std::time::Duration;

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{
        self, CreateRequest, GetRequest, LogRecord, LogsRequest, Object, ObjectMeta, from_node,
        pods_client::PodsClient, registry_client::RegistryClient,
    },
};
use tonic::{Code, Status, Streaming, transport::Channel};

use self::{
    agent::{Agent, Connection, ServingAgent, TIMEOUT},
    cluster::{Caller, Cluster},
};

const NODE: &str = "n1";

/// Retries a request until it succeeds, because a cluster without a leader rejects it.
async fn eventually<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> T {
    let attempts = async {
        loop {
            match call().await {
                Ok(value) => return value,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, attempts).await.expect("the request never succeeded")
}

async fn create(channel: &Channel, object: Object) {
    let request_id = Some(v1::RequestId::random(Default::default()));
    let request = CreateRequest { object: Some(object), request_id, ..Default::default() };
    eventually(async || match RegistryClient::new(channel.clone()).create(request.clone()).await {
        Err(status) if status.code() == Code::AlreadyExists => Ok(()),
        other => other.map(drop),
    })
    .await;
}

async fn get(channel: &Channel, key: &Key) -> Result<Object, Status> {
    let request = GetRequest { key: Some(key.to_proto()), ..Default::default() };
    let found = RegistryClient::new(channel.clone()).get(request).await?.into_inner();
    found.object.ok_or_else(|| Status::not_found("no object"))
}

fn node(name: &str) -> Object {
    let metadata = Some(ObjectMeta { name: name.into(), ..Default::default() });
    v1::Node { metadata, ..Default::default() }.into_object()
}

fn node_status(name: &str) -> v1::NodeStatus {
    let provider = v1::Provider {
        name: format!("process-of-{name}"),
        classes: vec!["process".into()],
        healthy: true,
        artifact_types: vec!["Executable".into()],
        network_modes: vec!["host".into()],
        isolation_levels: vec!["sharedHost".into()],
        ..Default::default()
    };
    v1::NodeStatus {
        allocatable: Some(v1::ResourceList {
            cpu: "4".into(),
            memory: "8Gi".into(),
            ..Default::default()
        }),
        runtime_capabilities: Some(v1::RuntimeCapabilities { providers: vec![provider] }),
        ..Default::default()
    }
}

/// Registers the node as its agent does.
async fn register(cluster: &Cluster, server: usize, name: &str) {
    let channel = cluster.channel(server, &Caller::Node(name));
    create(&channel, node(name)).await;
    let key = Key::cluster(Kind::Node, name);
    eventually(async || {
        let mut object = get(&channel, &key).await?;
        if let Some(v1::object::Body::Node(node)) = object.body.as_mut() {
            let conditions = node.status.take().unwrap_or_default().conditions;
            node.status = Some(v1::NodeStatus { conditions, ..node_status(name) });
        }
        let request =
            v1::UpdateRequest { object: Some(object), request_id: None, ..Default::default() };
        RegistryClient::new(channel.clone()).update_status(request).await
    })
    .await;
}

async fn wait_ready(cluster: &Cluster, server: usize, name: &str) {
    let channel = cluster.channel(server, &Caller::Admin);
    let key = Key::cluster(Kind::Node, name);
    eventually(async || {
        let object = get(&channel, &key).await?;
        let status =
            v1::Node::from_object(&object).and_then(|node| node.status.clone()).unwrap_or_default();
        let ready = status
            .conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status == "True");
        if ready { Ok(()) } else { Err(Status::unavailable("not ready yet")) }
    })
    .await;
}

/// Creates a pod, waits until it is bound, and returns its UID.
async fn bound_pod(cluster: &Cluster, server: usize, name: &str) -> String {
    let channel = cluster.channel(server, &Caller::Admin);
    create(&channel, pod(name, "1")).await;
    let key = Key::new(Kind::Pod, "default", name);
    eventually(async || {
        let object = get(&channel, &key).await?;
        let pod = v1::Pod::from_object(&object).expect("a pod");
        let bound = pod.spec.as_ref().is_some_and(|spec| !spec.node_name.is_empty());
        let uid = pod.metadata.as_ref().map(|metadata| metadata.uid.clone());
        uid.filter(|_| bound).ok_or_else(|| Status::unavailable("not bound yet"))
    })
    .await
}

fn pod(name: &str, cpu: &str) -> Object {
    let requests = Some(v1::ResourceList { cpu: cpu.into(), ..Default::default() });
    let container = v1::Container {
        name: "main".into(),
        command: vec!["/bin/true".into()],
        ..Default::default()
    };
    let spec = v1::PodSpec {
        sandbox_class: "process".into(),
        resources: Some(v1::Resources { requests, limits: None }),
        containers: vec![container],
        ..Default::default()
    };
    let metadata =
        Some(ObjectMeta { name: name.into(), namespace: "default".into(), ..Default::default() });
    v1::Pod { metadata, spec: Some(spec), ..Default::default() }.into_object()
}

fn logs_request(name: &str) -> LogsRequest {
    LogsRequest {
        namespace: "default".into(),
        name: name.into(),
        follow: true,
        ..Default::default()
    }
}

async fn logs(channel: &Channel, request: LogsRequest) -> Result<Streaming<LogRecord>, Status> {
    PodsClient::new(channel.clone()).logs(request).await.map(tonic::Response::into_inner)
}

async fn read_line(records: &mut Streaming<LogRecord>) -> Option<String> {
    let record = tokio::time::timeout(TIMEOUT, records.message())
        .await
        .expect("timed out waiting for a log record")
        .unwrap()?;
    Some(String::from_utf8(record.content.to_vec()).unwrap())
}

#[tokio::test]
async fn only_a_node_may_open_a_session_and_only_its_own() {
    let cluster = Cluster::start(1).await;
    let rejection = Agent::open(cluster.channel(1, &Caller::Admin), NODE)
        .await
        .err()
        .expect("a user is not a node");
    assert_eq!(rejection.code(), Code::PermissionDenied, "{rejection}");
    let rejection = Agent::open(cluster.channel(1, &Caller::Node("n2")), NODE)
        .await
        .err()
        .expect("n2 is not n1");
    assert_eq!(rejection.code(), Code::PermissionDenied, "{rejection}");
    let mut silent = Agent::connect(cluster.channel(1, &Caller::Node(NODE))).await.unwrap();
    silent.send(from_node::Body::Heartbeat(v1::Heartbeat::default())).await;
    let rejection = silent.receive().await.expect_err("the first message must be Hello");
    assert_eq!(rejection.code(), Code::FailedPrecondition, "{rejection}");
    let (_, welcome) = Agent::open(cluster.channel(1, &Caller::Node(NODE)), NODE).await.unwrap();
    assert_eq!(
        (welcome.server_id, welcome.lease_ms, &*welcome.cluster_id),
        (1, 10_000, "test-cluster")
    );
    cluster.stop().await;
}

#[tokio::test]
async fn heartbeats_are_confirmed_by_any_server_and_make_the_node_ready() {
    let cluster = Cluster::start(3).await;
    for (server, name) in [(1, "a"), (2, "b"), (3, "c")] {
        register(&cluster, server, name).await;
        let (mut agent, _) =
            Agent::open(cluster.channel(server, &Caller::Node(name)), name).await.unwrap();
        assert_eq!(agent.heartbeat_until_confirmed().await.unwrap(), 10_000);
        wait_ready(&cluster, 1, name).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_newest_session_of_a_node_wins_on_the_same_and_on_another_server() {
    let cluster = Cluster::start(3).await;
    let channel = |server| cluster.channel(server, &Caller::Node(NODE));
    let (mut first, _) = Agent::open(channel(1), NODE).await.unwrap();
    first.heartbeat_until_confirmed().await.unwrap();
    let (mut second, _) = Agent::open(channel(1), NODE).await.unwrap();
    let end_status = first.receive().await.expect_err("replaced on the same server");
    assert_eq!(end_status.code(), Code::Aborted, "{end_status}");
    second.heartbeat_until_confirmed().await.unwrap();
    let (mut third, _) = Agent::open(channel(2), NODE).await.unwrap();
    third.heartbeat_until_confirmed().await.unwrap();
    let end_status = loop {
        match second.heartbeat().await {
            Ok(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(end_status) => break end_status,
        }
    };
    assert_eq!(end_status.code(), Code::Aborted, "{end_status}");
    assert_eq!(third.heartbeat_until_confirmed().await.unwrap(), 10_000);
    cluster.stop().await;
}

#[tokio::test]
async fn heartbeats_continue_when_the_leader_stops() {
    let mut cluster = Cluster::start(3).await;
    let (mut first_agent, _) =
        Agent::open(cluster.channel(1, &Caller::Node("a")), "a").await.unwrap();
    first_agent.heartbeat_until_confirmed().await.unwrap();
    let channel = cluster.channel(1, &Caller::Admin);
    let status = eventually(async || {
        let request = v1::ClusterStatusRequest::default();
        v1::cluster_client::ClusterClient::new(channel.clone()).status(request).await
    })
    .await
    .into_inner();
    let leader = usize::try_from(status.leader_id).unwrap();
    let other = leader % 3 + 1;
    let (mut agent, _) =
        Agent::open(cluster.channel(other, &Caller::Node(NODE)), NODE).await.unwrap();
    agent.heartbeat_until_confirmed().await.unwrap();
    drop(first_agent);
    cluster.stop_server(leader).await;
    assert_eq!(agent.heartbeat_until_confirmed().await.unwrap(), 10_000);
    cluster.stop().await;
}

#[tokio::test]
async fn logs_are_routed_from_the_server_that_holds_the_session() {
    let cluster = Cluster::start(3).await;
    register(&cluster, 1, NODE).await;
    let mut agent = ServingAgent::start(cluster.channel(1, &Caller::Node(NODE)), NODE).await;
    let uid = bound_pod(&cluster, 2, "p").await;
    for server in 1..=3 {
        let channel = cluster.channel(server, &Caller::Admin);
        let read = async {
            let mut records = logs(&channel, logs_request("p")).await.unwrap();
            let mut lines = Vec::new();
            while let Some(line) = read_line(&mut records).await {
                lines.push(line);
            }
            lines
        };
        let respond = async {
            let mut call = agent.expect_logs().await;
            assert_eq!((&call.pod_uid, call.request.follow), (&uid, true));
            call.send_lines(1, &["one", "two"]).await;
            call.send_lines(3, &["three"]).await;
            call.end().await;
            call.closed().await;
        };
        let (lines, ()) = tokio::join!(read, respond);
        assert_eq!(lines, ["one", "two", "three"], "by server {server}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_agent_learns_that_a_reader_of_logs_has_gone() {
    let cluster = Cluster::start(1).await;
    register(&cluster, 1, NODE).await;
    let mut agent = ServingAgent::start(cluster.channel(1, &Caller::Node(NODE)), NODE).await;
    bound_pod(&cluster, 1, "p").await;
    let channel = cluster.channel(1, &Caller::Admin);
    // The session outlives each stream.
    for _ in 0..2 {
        let (records, call) = tokio::join!(logs(&channel, logs_request("p")), agent.expect_logs());
        drop(records.unwrap());
        call.closed().await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn the_connection_of_a_tunnel_is_accepted_once_and_only_from_its_node() {
    let cluster = Cluster::start(1).await;
    register(&cluster, 1, NODE).await;
    let node = cluster.channel(1, &Caller::Node(NODE));
    let (mut agent, _) = Agent::open(node.clone(), NODE).await.unwrap();
    agent.heartbeat_until_confirmed().await.unwrap();
    bound_pod(&cluster, 1, "p").await;
    let admin = cluster.channel(1, &Caller::Admin);
    let responding = async {
        let open = agent.expect_open_stream().await.unwrap();
        let rejection = async |channel, secret: &[u8]| {
            let result = Connection::open(channel, open.stream_id, secret).await;
            result.err().expect("the connection must be rejected").code()
        };
        assert_eq!(rejection(node.clone(), b"a guess").await, Code::NotFound);
        let other = cluster.channel(1, &Caller::Node("n2"));
        assert_eq!(rejection(other, &open.secret).await, Code::NotFound);
        assert_eq!(rejection(admin.clone(), &open.secret).await, Code::PermissionDenied);
        let _first = Connection::open(node.clone(), open.stream_id, &open.secret).await.unwrap();
        assert_eq!(rejection(node.clone(), &open.secret).await, Code::NotFound, "a second one");
    };
    let (_, ()) = tokio::join!(logs(&admin, logs_request("p")), responding);
    cluster.stop().await;
}

/// A Role and a RoleBinding that let the unprivileged user read logs in the default namespace.
fn log_reader() -> [Object; 2] {
    let metadata = Some(ObjectMeta {
        name: "reader".into(),
        namespace: "default".into(),
        ..Default::default()
    });
    let rule = v1::PolicyRule {
        verbs: vec!["get".into()],
        resources: vec!["pods/log".into()],
        ..Default::default()
    };
    let role = v1::Role { metadata: metadata.clone(), rules: vec![rule], ..Default::default() };
    let binding = v1::RoleBinding {
        metadata,
        role_ref: Some(v1::RoleRef {
            kind: "Role".into(),
            name: "reader".into(),
            ..Default::default()
        }),
        subjects: vec![v1::Subject {
            kind: "User".into(),
            name: "nobody".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    [role.into_object(), binding.into_object()]
}

#[tokio::test]
async fn a_log_stream_ends_when_its_role_binding_is_deleted() {
    let cluster = Cluster::start(1).await;
    register(&cluster, 1, NODE).await;
    let mut agent = ServingAgent::start(cluster.channel(1, &Caller::Node(NODE)), NODE).await;
    bound_pod(&cluster, 1, "p").await;
    let admin = cluster.channel(1, &Caller::Admin);
    for object in log_reader() {
        create(&admin, object).await;
    }
    let reader = cluster.channel(1, &Caller::Unprivileged);
    let (records, mut call) = tokio::join!(logs(&reader, logs_request("p")), agent.expect_logs());
    let mut records = records.unwrap();
    call.send_lines(1, &["line"]).await;
    assert_eq!(read_line(&mut records).await.as_deref(), Some("line"));

    let key = Key::new(Kind::RoleBinding, "default", "reader").to_proto();
    let request_id = Some(v1::RequestId::random(Default::default()));
    let deletion = v1::DeleteRequest { key: Some(key), request_id, ..Default::default() };
    eventually(async || RegistryClient::new(admin.clone()).delete(deletion.clone()).await).await;
    let end_status =
        tokio::time::timeout(TIMEOUT, records.message()).await.expect("the stream did not end");
    assert_eq!(end_status.expect_err("the permission was revoked").code(), Code::PermissionDenied);
    call.closed().await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_log_stream_ends_on_a_partitioned_server_that_could_miss_a_revocation() {
    let mut cluster = Cluster::start(3).await;
    register(&cluster, 1, NODE).await;
    let mut agent = ServingAgent::start(cluster.channel(1, &Caller::Node(NODE)), NODE).await;
    bound_pod(&cluster, 1, "p").await;
    let admin = cluster.channel(1, &Caller::Admin);
    let (records, mut call) = tokio::join!(logs(&admin, logs_request("p")), agent.expect_logs());
    let mut records = records.unwrap();
    call.send_lines(1, &["line"]).await;
    assert_eq!(read_line(&mut records).await.as_deref(), Some("line"));

    cluster.stop_server(2).await;
    cluster.stop_server(3).await;
    let ended = tokio::time::timeout(TIMEOUT, records.message()).await;
    let end_status = ended.expect("the stream did not end").expect_err("it must end with an error");
    assert!(
        end_status.code() == Code::Unavailable && end_status.message().contains("leader"),
        "{end_status}"
    );
    cluster.stop().await;
}

#[tokio::test]
async fn failed_log_requests_report_the_cause() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.channel(1, &Caller::Admin);
    create(&admin, pod("waits", "1")).await;
    let rejection = async |channel: &Channel, request: LogsRequest| {
        logs(channel, request).await.expect_err("the request must be rejected")
    };
    let missing = rejection(&admin, logs_request("missing")).await;
    assert_eq!(missing.code(), Code::NotFound, "{missing}");
    let unscheduled = rejection(&admin, logs_request("waits")).await;
    assert_eq!(unscheduled.code(), Code::FailedPrecondition, "{unscheduled}");
    assert!(unscheduled.message().contains("is not scheduled"), "{unscheduled}");
    let denied = rejection(&cluster.channel(1, &Caller::Unprivileged), logs_request("waits")).await;
    assert_eq!(denied.code(), Code::PermissionDenied, "{denied}");
    let denied =
        rejection(&cluster.channel(1, &Caller::Unprivileged), logs_request("missing")).await;
    assert_eq!(
        denied.code(),
        Code::PermissionDenied,
        "authorization precedes the existence check: {denied}"
    );
    register(&cluster, 1, NODE).await;
    let agent = ServingAgent::start(cluster.channel(1, &Caller::Node(NODE)), NODE).await;
    bound_pod(&cluster, 1, "waits").await;
    let container =
        rejection(&admin, LogsRequest { container: "other".into(), ..logs_request("waits") }).await;
    assert_eq!(container.code(), Code::NotFound, "{container}");
    drop(agent);
    let disconnected = eventually(async || match logs(&admin, logs_request("waits")).await {
        Err(status) if status.message().contains("not connected") => Ok(status),
        Err(status) => Err(status),
        Ok(_) => Err(Status::unavailable("the session still exists")),
    })
    .await;
    assert_eq!(disconnected.code(), Code::Unavailable, "{disconnected}");
    cluster.stop().await;
}
