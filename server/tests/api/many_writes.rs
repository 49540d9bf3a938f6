//! Tests of transactions, collection deletes, owner references and write streams.

use boss_proto::{
    ids::Revision,
    v1::{
        Compare, CreateRequest, DeleteCollectionRequest, DeleteRequest, GetRequest, Object,
        OwnerReference, PatchRequest, Propagation, RequestId, StreamedWrite, TxnOperation,
        TxnRequest, UpdateRequest, WriteStreamRequest, compare::Condition,
        streamed_result::Outcome, streamed_write::Operation as Streamed,
        txn_operation::Operation as Inner,
    },
};
use tokio_stream::StreamExt;

use crate::support::*;

fn account(name: &str) -> Object {
    object(&format!("kind: ServiceAccount\nmetadata: {{name: {name}, labels: {{app: x}}}}"))
}

fn account_key(name: &str) -> boss_proto::v1::ObjectKey {
    key("ServiceAccount", "default", name)
}

fn create_op(name: &str) -> TxnOperation {
    let request = CreateRequest { object: Some(account(name)), ..Default::default() };
    TxnOperation { operation: Some(Inner::Create(request)) }
}

fn get_op(name: &str) -> TxnOperation {
    TxnOperation {
        operation: Some(Inner::Get(GetRequest {
            key: Some(account_key(name)),
            ..Default::default()
        })),
    }
}

fn absent(name: &str) -> Compare {
    Compare { key: Some(account_key(name)), condition: Some(Condition::Exists(false)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_one_revision_wherever_it_is_sent() {
    let cluster = Cluster::start(3).await;
    for index in 0..3 {
        let mut registry = cluster.admin(index);
        let first_name = format!("a{index}");
        let second_name = format!("b{index}");
        let request = TxnRequest {
            compare: vec![absent(&first_name)],
            success: vec![create_op(&first_name), create_op(&second_name)],
            failure: vec![get_op(&first_name)],
            request_id: Some(RequestId::random(Revision(0))),
            ..Default::default()
        };
        let dry = registry
            .txn(TxnRequest { dry_run: true, ..request.clone() })
            .await
            .unwrap()
            .into_inner();
        assert!(dry.succeeded);
        check_reason(get(&mut registry, account_key(&first_name)).await, "NOT_FOUND");
        let first = registry.txn(request.clone()).await.unwrap().into_inner();
        assert!(first.succeeded && first.results.len() == 2, "{first:?}");
        for name in [&first_name, &second_name] {
            let stored = get(&mut registry, account_key(name)).await.unwrap();
            assert_eq!(stored.metadata().unwrap().resource_version, first.revision);
        }
        assert_eq!(
            registry.txn(request.clone()).await.unwrap().into_inner(),
            first,
            "a retry returns the same response"
        );
        let other = TxnRequest { request_id: Some(RequestId::random(Revision(0))), ..request };
        let second = registry.txn(other).await.unwrap().into_inner();
        assert!(!second.succeeded && second.results.len() == 1, "{second:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_needs_the_permissions_of_all_its_operations() {
    let cluster = Cluster::start(1).await;
    let mut admin = cluster.admin(0);
    create(&mut admin, account("secret")).await.unwrap();
    let role = "kind: Role\nmetadata: {name: r}\nrules: [{verbs: [create, delete], resources: [serviceaccounts]}]";
    create(&mut admin, object(role)).await.unwrap();
    let binding = "kind: RoleBinding\nmetadata: {name: r}\nroleRef: {kind: Role, name: r}\nsubjects: [{kind: User, name: u}]";
    create(&mut admin, object(binding)).await.unwrap();
    let mut user = cluster.registry(0, Some(cluster.token("u", &[])));
    let delete = TxnOperation {
        operation: Some(Inner::Delete(DeleteRequest {
            key: Some(account_key("secret")),
            ..Default::default()
        })),
    };
    let update = TxnOperation {
        operation: Some(Inner::Update(UpdateRequest {
            object: Some(account("secret")),
            ..Default::default()
        })),
    };
    let forbidden = [
        TxnRequest { success: vec![get_op("secret")], ..Default::default() },
        TxnRequest {
            success: vec![create_op("new")],
            failure: vec![get_op("secret")],
            ..Default::default()
        },
        TxnRequest { success: vec![update], ..Default::default() },
        TxnRequest { compare: vec![absent("secret")], ..Default::default() },
        // The user may delete, but the response would reveal an object that it may not read.
        TxnRequest { success: vec![delete], ..Default::default() },
    ];
    for request in forbidden {
        check_reason(user.txn(request.clone()).await, "FORBIDDEN");
        check_reason(user.txn(TxnRequest { dry_run: true, ..request }).await, "FORBIDDEN");
    }
    user.txn(TxnRequest { success: vec![create_op("mine")], ..Default::default() }).await.unwrap();
    let twice = TxnRequest { success: vec![create_op("x"), create_op("x")], ..Default::default() };
    check_reason(user.txn(twice).await, "INVALID");
    let many = TxnRequest {
        success: (0..129).map(|n| create_op(&format!("m{n}"))).collect(),
        ..Default::default()
    };
    check_reason(user.txn(many).await, "INVALID");
    let at_limit = TxnRequest {
        success: (0..128).map(|n| create_op(&format!("m{n}"))).collect(),
        ..Default::default()
    };
    assert_eq!(user.txn(at_limit).await.unwrap().into_inner().results.len(), 128);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_is_deleted_page_by_page() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    for number in 0..5 {
        create(&mut registry, account(&format!("a{number}"))).await.unwrap();
    }
    create(&mut registry, object("kind: ServiceAccount\nmetadata: {name: kept}")).await.unwrap();
    let request = DeleteCollectionRequest {
        kind: "ServiceAccount".into(),
        namespace: "default".into(),
        label_selector: "app=x".into(),
        limit: 3,
        ..Default::default()
    };
    let dry = DeleteCollectionRequest { dry_run: true, ..request.clone() };
    assert_eq!(registry.delete_collection(dry).await.unwrap().into_inner().items.len(), 3);
    let mut user = cluster.registry(0, Some(cluster.token("u", &[])));
    check_reason(user.delete_collection(request.clone()).await, "FORBIDDEN");
    let first = registry.delete_collection(request.clone()).await.unwrap().into_inner();
    assert!(
        first.items.len() == 3 && first.more && first.items.iter().all(|item| item.gone),
        "{first:?}"
    );
    let second = registry.delete_collection(request).await.unwrap().into_inner();
    assert!(second.items.len() == 2 && !second.more, "{second:?}");
    get(&mut registry, account_key("kept")).await.unwrap();
}

async fn create_owner_with_dependents(registry: &mut Registry, name: &str, block: bool) -> String {
    let owner = create(registry, account(name)).await.unwrap().object.unwrap();
    let uid = owner.metadata().unwrap().uid.clone();
    for number in 0..2 {
        let mut child = account(&format!("{name}-{number}"));
        let metadata = child.metadata_mut().unwrap();
        // A finalizer delays the deletion of the first dependent.
        if number == 0 {
            metadata.finalizers.push("example.com/slow".into());
        }
        metadata.owner_references.push(OwnerReference {
            kind: "ServiceAccount".into(),
            name: name.into(),
            uid: uid.clone(),
            block_owner_deletion: block,
            ..Default::default()
        });
        create(registry, child).await.unwrap();
    }
    uid
}

async fn delete_with_propagation(
    registry: &mut Registry,
    name: &str,
    propagation: Propagation,
) -> bool {
    let request = DeleteRequest {
        key: Some(account_key(name)),
        propagation: propagation.into(),
        ..Default::default()
    };
    registry.delete(request).await.unwrap().into_inner().gone
}

async fn wait_for_deletion(registry: &Registry, name: &str) {
    eventually(name, || {
        let mut registry = registry.clone();
        async move { get(&mut registry, account_key(name)).await.is_err() }
    })
    .await;
}

async fn clear_finalizers(registry: &mut Registry, name: &str) {
    let mut account = get(registry, account_key(name)).await.unwrap();
    account.metadata_mut().unwrap().finalizers.clear();
    update(registry, account).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_propagates_in_the_background_in_the_foreground_or_not_at_all() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);

    create_owner_with_dependents(&mut registry, "back", false).await;
    assert!(delete_with_propagation(&mut registry, "back", Propagation::Background).await);
    wait_for_deletion(&registry, "back-1").await;
    assert!(
        get(&mut registry, account_key("back-0"))
            .await
            .unwrap()
            .metadata()
            .unwrap()
            .deletion_timestamp
            .is_some()
    );
    clear_finalizers(&mut registry, "back-0").await;
    check_reason(get(&mut registry, account_key("back-0")).await, "NOT_FOUND");

    create_owner_with_dependents(&mut registry, "front", true).await;
    assert!(!delete_with_propagation(&mut registry, "front", Propagation::Foreground).await);
    wait_for_deletion(&registry, "front-1").await;
    get(&mut registry, account_key("front"))
        .await
        .expect("the owner waits for its blocking dependent");
    eventually("a DeletionBlocked event", || {
        let mut registry = registry.clone();
        async move {
            let request =
                boss_proto::v1::ListRequest { kind: "Event".into(), ..Default::default() };
            let events = registry.list(request).await.unwrap().into_inner().items;
            events.iter().any(|event| {
                let text = boss_proto::manifest::to_json(event);
                text.contains("DeletionBlocked") && text.contains("front-0")
            })
        }
    })
    .await;
    clear_finalizers(&mut registry, "front-0").await;
    wait_for_deletion(&registry, "front").await;

    create_owner_with_dependents(&mut registry, "orphan", false).await;
    assert!(!delete_with_propagation(&mut registry, "orphan", Propagation::Orphan).await);
    wait_for_deletion(&registry, "orphan").await;
    for name in ["orphan-0", "orphan-1"] {
        let orphan = get(&mut registry, account_key(name)).await.unwrap();
        assert!(
            orphan.metadata().unwrap().owner_references.is_empty()
                && orphan.metadata().unwrap().deletion_timestamp.is_none()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_out_of_scope_are_rejected_and_finalizers_block_deletion() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    create(&mut registry, object("kind: Namespace\nmetadata: {name: other}")).await.unwrap();
    let elsewhere = create(
        &mut registry,
        object("kind: ServiceAccount\nmetadata: {name: o, namespace: other}"),
    )
    .await;
    let uid = elsewhere.unwrap().object.unwrap().metadata().unwrap().uid.clone();
    let owned = |kind: &str| {
        let mut child = object(&format!("kind: {kind}\nmetadata: {{name: child}}"));
        let reference = OwnerReference {
            kind: "ServiceAccount".into(),
            name: "o".into(),
            uid: uid.clone(),
            ..Default::default()
        };
        child.metadata_mut().unwrap().owner_references.push(reference);
        child
    };
    let info = check_reason(create(&mut registry, owned("ServiceAccount")).await, "INVALID");
    assert_eq!(info.field, "metadata.ownerReferences[0].uid");
    // As in Kubernetes, a cluster-scoped object may name a namespaced owner, without effect.
    create(&mut registry, owned("Namespace")).await.unwrap();

    let account = object(
        "kind: ServiceAccount\nmetadata: {name: held, finalizers: [example.com/a, example.com/b]}",
    );
    create(&mut registry, account).await.unwrap();
    assert!(!delete(&mut registry, account_key("held")).await.unwrap());
    let mut stored = get(&mut registry, account_key("held")).await.unwrap();
    stored.metadata_mut().unwrap().finalizers.push("example.com/c".into());
    check_reason(update(&mut registry, stored.clone()).await, "INVALID");
    stored.metadata_mut().unwrap().finalizers = vec!["example.com/b".into()];
    update(&mut registry, stored).await.unwrap();
    clear_finalizers(&mut registry, "held").await;
    check_reason(get(&mut registry, account_key("held")).await, "NOT_FOUND");
}

fn streamed(sequence: u64, operation: Streamed) -> StreamedWrite {
    StreamedWrite { sequence, return_object: false, operation: Some(operation) }
}

fn config(name: &str, value: &str) -> Object {
    object(&format!("kind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{v: \"{value}\"}}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streamed_writes_are_acknowledged_in_order_and_fail_individually() {
    let cluster = Cluster::prepare_with_long_timeouts(3).start_all().await;
    for index in 0..3 {
        let mut registry = cluster.admin(index);
        let name = format!("c{index}");
        let put = |value: u64| UpdateRequest {
            object: Some(config(&name, &value.to_string())),
            ..Default::default()
        };
        let mut writes = vec![
            streamed(
                1,
                Streamed::Create(CreateRequest {
                    object: Some(config(&name, "0")),
                    ..Default::default()
                }),
            ),
            streamed(
                2,
                Streamed::Create(CreateRequest {
                    object: Some(config(&name, "0")),
                    ..Default::default()
                }),
            ),
            streamed(
                3,
                Streamed::Create(CreateRequest {
                    object: Some(object("kind: Pod\nmetadata: {name: x}")),
                    ..Default::default()
                }),
            ),
        ];
        writes
            .extend((4..1_004).map(|sequence| streamed(sequence, Streamed::Update(put(sequence)))));
        let messages: Vec<_> =
            writes.chunks(100).map(|chunk| WriteStreamRequest { writes: chunk.to_vec() }).collect();
        let responses =
            registry.write_stream(tokio_stream::iter(messages)).await.unwrap().into_inner();
        let results: Vec<_> =
            responses.map(|response| response.unwrap().results).collect::<Vec<_>>().await.concat();
        let sequences: Vec<u64> = results.iter().map(|result| result.sequence).collect();
        assert_eq!(sequences, (1..1_004).collect::<Vec<_>>());
        let rejection_reason = |index: usize| match &results[index].outcome {
            Some(Outcome::Refused(refusal)) => refusal.info.clone().unwrap().reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            (rejection_reason(1), rejection_reason(2)),
            ("ALREADY_EXISTS".to_owned(), "INVALID".to_owned())
        );
        let revisions: Vec<u64> =
            results.iter().map(|result| result.revision).filter(|revision| *revision > 0).collect();
        assert_eq!(revisions.len(), 1_001);
        assert!(revisions.is_sorted(), "writes of one object take effect in their order");
        let stored = get(&mut registry, key("ConfigMap", "default", &name)).await.unwrap();
        let text = boss_proto::manifest::to_json(&stored);
        assert!(text.contains("1003"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streamed_write_sees_the_effect_of_the_previous_one() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    let patch = PatchRequest {
        key: Some(key("ConfigMap", "default", "new")),
        merge_patch: br#"{"data":{"more":"2"}}"#.as_slice().into(),
        ..PatchRequest::default()
    };
    let writes = vec![
        streamed(
            1,
            Streamed::Create(CreateRequest {
                object: Some(config("new", "1")),
                ..Default::default()
            }),
        ),
        streamed(2, Streamed::Patch(patch.clone())),
        streamed(3, Streamed::Patch(patch)),
    ];
    let responses =
        registry.write_stream(tokio_stream::iter([WriteStreamRequest { writes }])).await.unwrap();
    let results: Vec<_> = responses
        .into_inner()
        .map(|response| response.unwrap().results)
        .collect::<Vec<_>>()
        .await
        .concat();
    assert_eq!(results.iter().map(|result| result.sequence).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(
        results.iter().all(|result| matches!(result.outcome, Some(Outcome::Written(_)))),
        "{results:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_authorizes_each_write_and_ends_on_an_invalid_sequence_number() {
    let cluster = Cluster::start(1).await;
    let mut user = cluster.registry(0, Some(cluster.token("u", &[])));
    let create = |sequence| {
        streamed(
            sequence,
            Streamed::Create(CreateRequest {
                object: Some(config("x", "1")),
                ..Default::default()
            }),
        )
    };
    let message = WriteStreamRequest { writes: vec![create(1), create(2)] };
    let responses = user.write_stream(tokio_stream::iter([message])).await.unwrap().into_inner();
    let results: Vec<_> =
        responses.map(|response| response.unwrap().results).collect::<Vec<_>>().await.concat();
    for result in &results {
        let Some(Outcome::Refused(refusal)) = &result.outcome else { panic!("{result:?}") };
        assert_eq!(refusal.info.as_ref().unwrap().reason, "FORBIDDEN");
    }
    assert_eq!(results.len(), 2);
    let mut admin = cluster.admin(0);
    let message = WriteStreamRequest { writes: vec![create(2), create(1)] };
    let mut responses =
        admin.write_stream(tokio_stream::iter([message])).await.unwrap().into_inner();
    let mut last = None;
    while let Some(response) = responses.next().await {
        last = Some(response);
    }
    check_reason(last.expect("a response"), "INVALID");
    let mut anonymous = cluster.registry(0, None);
    let empty_stream = tokio_stream::iter(Vec::<WriteStreamRequest>::new());
    assert_eq!(
        anonymous.write_stream(empty_stream).await.unwrap_err().code(),
        tonic::Code::Unauthenticated
    );
}
