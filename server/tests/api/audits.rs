//! Tests of a running server's audit log: rejected requests name their caller, also on streams;
//! authorized callers can read the log over the API; and a full file system blocks or drops, as
//! configured.

use std::{collections::BTreeMap, fs, io::Write, path::Path, process::Command};

use boss_proto::{
    object::Resource,
    v1::{
        ApplyRequest, AuditFilter, AuditHead, AuditHeadSpec, CreateRequest,
        DeleteCollectionRequest, DeleteRequest, ListRequest, ReadAuditRequest, ReadAuditResponse,
        SaveSnapshotRequest, StreamedWrite, TxnOperation, TxnRequest, WriteStreamRequest,
        audit_client::AuditClient, cluster_client::ClusterClient, revoke_request,
        streamed_write::Operation, tokens_client::TokensClient, txn_operation,
    },
};
use boss_server_access::audit::{Level, WhenFull};
use serde_json::Value;
use tonic::{Code, Request, Status, Streaming};

use crate::{raw::raw, support::*};

pub(crate) async fn open_audit_stream(
    cluster: &Cluster,
    index: usize,
    user: (&str, &[&str]),
    request: ReadAuditRequest,
) -> Result<Streaming<ReadAuditResponse>, Status> {
    let token = cluster.token(user.0, user.1);
    let mut client =
        AuditClient::with_interceptor(cluster.channel(index, None), Bearer::new(Some(token)));
    Ok(client.read(request).await?.into_inner())
}

pub(crate) const ADMIN: (&str, &[&str]) = ("admin", &["system:admins"]);

/// Returns a server's audit records that match the filter.
pub(crate) async fn records(cluster: &Cluster, index: usize, filter: AuditFilter) -> Vec<Value> {
    let request = ReadAuditRequest { filter: Some(filter), ..Default::default() };
    let mut responses = open_audit_stream(cluster, index, ADMIN, request).await.unwrap();
    let mut matching = Vec::new();
    while let Some(response) = responses.message().await.unwrap() {
        assert_eq!(response.server_id, index as u64 + 1);
        matching
            .extend(response.lines.iter().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    }
    matching
}

async fn wait_for_record(cluster: &Cluster, filter: AuditFilter) -> Value {
    let last = std::cell::RefCell::new(None);
    eventually("the record", || async {
        *last.borrow_mut() = records(cluster, 0, filter.clone()).await.pop();
        last.borrow().is_some()
    })
    .await;
    last.into_inner().unwrap()
}

fn rejections_of(user: &str) -> AuditFilter {
    AuditFilter { user: user.into(), refused: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_rejected_by_the_middleware_names_its_caller() {
    let cluster = Cluster::start(1).await;
    let call = async |method: &str, token: &str| {
        let mut request = Request::new(bytes::Bytes::new());
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        raw(cluster.channel(0, None), method, request).await.unwrap_err()
    };
    // The caller is authenticated, but is not a node's agent.
    let status = call("/boss.v1.NodeSessions/Session", &cluster.token("mallory", &[])).await;
    assert_eq!(status.code(), Code::PermissionDenied);
    let record = wait_for_record(&cluster, rejections_of("mallory")).await;
    assert_eq!(
        (&record["method"], &record["code"]),
        (&"/boss.v1.NodeSessions/Session".into(), &"PERMISSION_DENIED".into())
    );
    assert_eq!(record["uid"], "user:mallory");

    // The caller is identified, but its token was revoked.
    let token = cluster.token("ivan", &[]);
    assert_eq!(call("/boss.v1.Registry/Get", &token).await.code(), Code::InvalidArgument);
    let mut tokens = TokensClient::with_interceptor(
        cluster.channel(0, None),
        Bearer::new(Some(cluster.token("admin", ADMIN.1))),
    );
    let target = Some(revoke_request::Target::User("ivan".to_owned()));
    tokens.revoke(boss_proto::v1::RevokeRequest { target, ..Default::default() }).await.unwrap();
    assert_eq!(call("/boss.v1.Registry/Get", &token).await.code(), Code::Unauthenticated);
    let filter = AuditFilter { verb: "Registry/Get".into(), ..rejections_of("ivan") };
    eventually("the record of the revoked token", || async {
        records(&cluster, 0, filter.clone())
            .await
            .iter()
            .any(|record| record["code"] == "UNAUTHENTICATED")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saving_a_snapshot_is_audited() {
    let cluster = Cluster::start(1).await;
    let token = cluster.token("carol", ADMIN.1);
    let mut client =
        ClusterClient::with_interceptor(cluster.channel(0, None), Bearer::new(Some(token)));
    client.save_snapshot(SaveSnapshotRequest::default()).await.unwrap();
    let filter =
        AuditFilter { user: "carol".into(), verb: "SaveSnapshot".into(), ..Default::default() };
    assert_eq!(wait_for_record(&cluster, filter).await["code"], "OK");
}

/// Returns the audit heads in the registry, by object name.
async fn audit_heads(registry: &mut Registry) -> BTreeMap<String, AuditHeadSpec> {
    let listed =
        registry.list(ListRequest { kind: "AuditHead".into(), ..Default::default() }).await;
    // A server that has just started may not respond yet.
    let items = listed.map(|listed| listed.into_inner().items).unwrap_or_default();
    let heads = items.iter().filter_map(AuditHead::from_object);
    heads.map(|head| (head.metadata.clone().unwrap().name, head.spec.clone().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_committed_head_of_a_deleted_audit_log_is_kept() {
    let mut cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    eventually("the first head", || {
        let mut admin = admin.clone();
        async move { audit_heads(&mut admin).await.contains_key("server-1") }
    })
    .await;
    let lost = audit_heads(&mut admin).await.remove("server-1").unwrap();
    let running = cluster.running.remove(0);
    running.shutdown.cancel();
    tokio::time::timeout(TIMEOUT, running.exit).await.unwrap().unwrap().unwrap();
    fs::remove_dir_all(&cluster.configs[0].audit.directory).unwrap();
    let running = cluster.run(0).await.unwrap();
    cluster.running.push(running);
    let admin = cluster.admin(0);
    eventually("both heads", || {
        let mut admin = admin.clone();
        let lost = lost.clone();
        async move {
            let heads = audit_heads(&mut admin).await;
            let is_lost =
                |head: &AuditHeadSpec| head.chain == lost.chain && head.sequence >= lost.sequence;
            heads.get("server-1").is_some_and(|head| head.chain != lost.chain)
                && heads
                    .iter()
                    .any(|(name, head)| name != "server-1" && head.server_id == 1 && is_lost(head))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_write_in_a_stream_is_audited_like_a_single_request() {
    let cluster = Cluster::start(3).await;
    // Use every server, so that at least one forwards the stream.
    for index in 0..3 {
        let user = format!("eve-{index}");
        let mut registry = cluster.registry(index, Some(cluster.token(&user, &[])));
        let write = |sequence: u64| StreamedWrite {
            sequence,
            operation: Some(Operation::Create(CreateRequest {
                object: Some(object(&format!("kind: ConfigMap\nmetadata: {{name: c{sequence}}}"))),
                ..Default::default()
            })),
            ..Default::default()
        };
        let message = WriteStreamRequest { writes: vec![write(1), write(2)] };
        let mut responses =
            registry.write_stream(tokio_stream::iter([message])).await.unwrap().into_inner();
        while responses.message().await.unwrap().is_some() {}
        let filter = rejections_of(&user);
        eventually("both records", || async {
            records(&cluster, index, filter.clone()).await.len() == 2
        })
        .await;
        let record = &records(&cluster, index, filter).await[1];
        for (field, value) in [
            ("method", "/boss.v1.Registry/WriteStream/Create"),
            ("object", "configmaps/default/c2"),
            ("code", "PERMISSION_DENIED"),
            ("uid", format!("user:{user}").as_str()),
        ] {
            assert_eq!(record[field], value, "{record}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_request_is_found_by_each_of_its_objects() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.registry(0, Some(cluster.token("mallory", &[])));
    let manifest = r#"{"apiVersion": "boss.dev/v1", "kind": "Secret", "metadata": {"name": "s"}}"#;
    let apply = ApplyRequest {
        manifest: manifest.into(),
        field_manager: "test".into(),
        ..Default::default()
    };
    registry.apply(apply.clone()).await.unwrap_err();
    let all = DeleteCollectionRequest {
        kind: "Pod".into(),
        namespace: "default".into(),
        ..Default::default()
    };
    registry.delete_collection(all).await.unwrap_err();
    let create = CreateRequest {
        object: Some(object("kind: ConfigMap\nmetadata: {name: a}")),
        ..Default::default()
    };
    let delete = DeleteRequest { key: Some(key("Node", "", "n1")), ..Default::default() };
    let success =
        [txn_operation::Operation::Create(create), txn_operation::Operation::Delete(delete)];
    let success = success.map(|operation| TxnOperation { operation: Some(operation) }).to_vec();
    let txn = TxnRequest { success, ..Default::default() };
    registry.txn(txn.clone()).await.unwrap_err();
    let operations = [Operation::Apply(apply), Operation::Txn(txn)];
    let writes = (1..).zip(operations).map(|(sequence, operation)| StreamedWrite {
        sequence,
        operation: Some(operation),
        ..Default::default()
    });
    let message = WriteStreamRequest { writes: writes.collect() };
    let mut responses =
        registry.write_stream(tokio_stream::iter([message])).await.unwrap().into_inner();
    while responses.message().await.unwrap().is_some() {}
    for (method, object) in [
        ("Registry/Apply", "secrets/default/s"),
        ("Registry/DeleteCollection", "pods/default/"),
        ("Registry/Txn", "configmaps/default/a"),
        ("Registry/Txn", "nodes/n1"),
        ("WriteStream/Apply", "secrets/default/s"),
        ("WriteStream/Txn", "nodes/n1"),
    ] {
        let filter =
            AuditFilter { object: object.into(), verb: method.into(), ..rejections_of("mallory") };
        assert_eq!(
            wait_for_record(&cluster, filter).await["code"],
            "PERMISSION_DENIED",
            "{method} {object}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_the_audit_log_ends_when_the_permission_is_revoked() {
    let cluster = Cluster::start(1).await;
    let follow = ReadAuditRequest { last: 5, follow: true, ..Default::default() };
    let tenant = ("tom", ["nobody"].as_slice());
    let rejection = async |request| match open_audit_stream(&cluster, 0, tenant, request).await {
        Err(status) => status,
        Ok(mut responses) => responses.message().await.unwrap_err(),
    };
    assert_eq!(rejection(follow.clone()).await.code(), Code::PermissionDenied);

    let mut admin = cluster.admin(0);
    let role = "kind: ClusterRole\nmetadata: {name: auditor}\nrules: [{verbs: [get], nonResourcePaths: [/audit]}]";
    create(&mut admin, object(role)).await.unwrap();
    let binding = "kind: ClusterRoleBinding\nmetadata: {name: auditor}\nroleRef: {kind: ClusterRole, name: auditor}\n\
                   subjects: [{kind: User, name: tom}]";
    create(&mut admin, object(binding)).await.unwrap();
    let mut responses = open_audit_stream(&cluster, 0, tenant, follow).await.unwrap();
    create(&mut admin, object("kind: ConfigMap\nmetadata: {name: seen}")).await.unwrap();
    let seen = async {
        loop {
            let response = responses.message().await.unwrap().expect("the stream continues");
            if response.lines.iter().any(|line| line.contains("configmaps/default/seen")) {
                break;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, seen).await.expect("new records are streamed");
    delete(&mut admin, key("ClusterRoleBinding", "", "auditor")).await.unwrap();
    let ended = async {
        loop {
            if let Err(status) = responses.message().await {
                break status;
            }
        }
    };
    let ended =
        tokio::time::timeout(TIMEOUT, ended).await.expect("the stream ends with the permission");
    assert_eq!(ended.code(), Code::PermissionDenied, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_kinds_are_redacted_and_secrets_are_never_in_clear_text() {
    const CANARY: &str = "canary-a01d-of-a-secret";
    const REDACTED: &str = "canary-a01d-of-a-config-map";
    const PLAIN: &str = "canary-a01d-of-an-annotation";
    let mut cluster = Cluster::prepare(1);
    cluster.configs[0].audit.level = Level::Request;
    cluster.configs[0].audit.redact = vec![boss_proto::kind::Kind::ConfigMap];
    let running = cluster.run(0).await.unwrap();
    cluster.running.push(running);
    let mut admin = cluster.admin(0);
    let secret =
        object(&format!("kind: Secret\nmetadata: {{name: s}}\nstringData: {{a: {CANARY}}}"));
    eventually("a sealing key", || {
        let mut admin = admin.clone();
        let secret = secret.clone();
        async move { create(&mut admin, secret).await.is_ok() }
    })
    .await;
    create(
        &mut admin,
        object(&format!("kind: ConfigMap\nmetadata: {{name: m}}\ndata: {{a: {REDACTED}}}")),
    )
    .await
    .unwrap();
    let plain =
        format!("kind: ServiceAccount\nmetadata: {{name: a, annotations: {{note: {PLAIN}}}}}");
    create(&mut admin, object(&plain)).await.unwrap();
    let all = || async { format!("{:?}", records(&cluster, 0, AuditFilter::default()).await) };
    eventually("the last record", || async { all().await.contains(PLAIN) }).await;
    let all = all().await;
    assert!(all.contains("secrets/default/s") && all.contains("configmaps/default/m"), "{all}");
    assert!(!all.contains(CANARY) && !all.contains(REDACTED), "{all}");
}

/// A small tmpfs mounted on the audit directory.
struct SmallDisk<'p>(&'p Path);

impl<'p> SmallDisk<'p> {
    fn mount(dir: &'p Path) -> Option<Self> {
        fs::create_dir_all(dir).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=256k", "tmpfs"])
            .arg(dir)
            .output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self(dir));
        }
        boss_base::skip::missing("mounting a small disk needs root");
        None
    }

    fn fill(&self) {
        let mut filler = fs::File::create(self.0.join("filler")).unwrap();
        while filler.write_all(&[0x5a; 512]).is_ok() {}
    }

    fn free_space(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        // Unmount lazily, because a server may still have files open.
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

async fn check_full_file_system(when_full: WhenFull) {
    let mut cluster = Cluster::prepare(1);
    cluster.configs[0].audit.when_full = when_full;
    let dir = cluster.configs[0].audit.directory.clone();
    let Some(disk) = SmallDisk::mount(&dir) else { return };
    let running = cluster.run(0).await.unwrap();
    cluster.running.push(running);
    let mut admin = cluster.admin(0);
    let map = |name: String| object(&format!("kind: ConfigMap\nmetadata: {{name: {name}}}"));
    eventually("the built-in objects", || {
        let mut admin = admin.clone();
        async move { create(&mut admin, map("first".to_owned())).await.is_ok() }
    })
    .await;
    disk.fill();
    let mut rejection = None;
    // The first records still fit into the rest of the file's last block.
    for number in 0..2_000 {
        if let Err(status) = create(&mut admin, map(format!("full-{number}"))).await {
            rejection = Some(status);
            break;
        }
        let dropped = audit_state(&cluster).await.dropped;
        if when_full == WhenFull::Drop && dropped > 0 {
            break;
        }
    }
    match when_full {
        WhenFull::Drop => {
            assert!(rejection.is_none(), "{rejection:?}");
            let state = audit_state(&cluster).await;
            assert!(state.dropped > 0 && !state.problem.is_empty(), "{state:?}");
        }
        WhenFull::Block => {
            let rejection = rejection.expect("a request that cannot be audited is rejected");
            assert_eq!(rejection.code(), Code::ResourceExhausted, "{rejection:?}");
            assert!(
                rejection.message().contains("the audit log cannot be written"),
                "{rejection:?}"
            );
        }
    }
    disk.free_space();
    eventually("writes succeed again", || {
        let mut admin = admin.clone();
        async move {
            create(&mut admin, map("after".to_owned())).await.is_ok()
                || get(&mut admin, key("ConfigMap", "default", "after")).await.is_ok()
        }
    })
    .await;
    let count_dropped =
        |records: Vec<Value>| records.iter().filter(|record| record["type"] == "dropped").count();
    eventually("the record of the last write", || async {
        // Requests that were rejected while the disk was full have a different verb.
        let filter = AuditFilter {
            object: "configmaps/default/after".into(),
            verb: "create".into(),
            ..Default::default()
        };
        !records(&cluster, 0, filter).await.is_empty()
    })
    .await;
    let dropped = count_dropped(records(&cluster, 0, AuditFilter::default()).await);
    assert_eq!(
        dropped > 0,
        when_full == WhenFull::Drop,
        "dropped records are reported, and none are dropped in blocking mode"
    );
    let verified = boss_base::journal::verify(&dir, &[]).unwrap();
    assert_eq!(verified.problems, Vec::new(), "half a record would break the chain");
    if when_full == WhenFull::Block {
        let recorded = records(
            &cluster,
            0,
            AuditFilter { object: "configmaps/default/".into(), ..Default::default() },
        )
        .await;
        let list = boss_proto::v1::ListRequest {
            kind: "ConfigMap".into(),
            namespace: "default".into(),
            ..Default::default()
        };
        let stored = admin.list(list).await.unwrap().into_inner().items.len();
        assert_eq!(
            recorded.iter().filter(|record| record["result"] == "done").count(),
            stored,
            "every write is audited"
        );
    }
}

async fn audit_state(cluster: &Cluster) -> boss_proto::v1::AuditState {
    let identity = Some((&cluster.ca, "user", "root", ["system:admins"].as_slice()));
    let mut client =
        boss_proto::v1::cluster_client::ClusterClient::new(cluster.channel(0, identity));
    // A blocking server rejects this request too; its error gives the reason.
    let result = client.status(boss_proto::v1::ClusterStatusRequest::default()).await;
    result
        .ok()
        .and_then(|response| response.into_inner().servers.remove(0).audit)
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_file_system_refuses_calls_when_the_audit_blocks_and_no_write_is_lost() {
    check_full_file_system(WhenFull::Block).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_file_system_loses_and_counts_records_when_the_audit_drops() {
    check_full_file_system(WhenFull::Drop).await;
}
