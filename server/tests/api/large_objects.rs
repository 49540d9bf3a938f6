//! Tests of 1 MiB Secrets and ConfigMaps and 256 KiB annotations: through every write path, during
//! an upgrade, and next to other callers' writes.

use boss_proto::{
    limits::{ANNOTATIONS_BYTES_MAX, CONFIG_MAP_BYTES_MAX, OBJECT_BYTES_MAX, SECRET_BYTES_MAX},
    manifest,
    v1::{
        ApplyRequest, ConfigMap, CreateRequest, DeleteCollectionRequest, ListRequest, Object,
        ObjectMeta, PatchRequest, Secret, ServiceAccount, StreamedWrite, WriteStreamRequest,
        object::Body, streamed_result::Outcome, streamed_write::Operation,
    },
};
use boss_raft_state::ApplyVersion;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tonic::Code;

use crate::{
    secrets::create_when_key_is_active, support::*, write_limits::assert_error_names_limit,
};

fn metadata(name: &str, annotation_bytes: usize) -> Option<ObjectMeta> {
    let annotations = [("a".to_owned(), "x".repeat(annotation_bytes - 1))].into();
    Some(ObjectMeta { name: name.to_owned(), annotations, ..ObjectMeta::default() })
}

/// Builds a ConfigMap with half text and half binary data.
fn config_map(metadata: Option<ObjectMeta>, bytes: usize) -> Object {
    let data = [("text".to_owned(), "x".repeat(bytes / 2))].into();
    let binary_data = [("binary".to_owned(), vec![0xff; bytes - bytes / 2].into())].into();
    let mut object =
        Object::from(ConfigMap { metadata, data, binary_data, ..ConfigMap::default() });
    object.fill_type_meta();
    object
}

fn secret(metadata: Option<ObjectMeta>, bytes: usize) -> Object {
    let data = [("release".to_owned(), vec![0xff; bytes].into())].into();
    let mut object = Object::from(Secret { metadata, data, ..Secret::default() });
    object.fill_type_meta();
    object
}

fn account(metadata: Option<ObjectMeta>) -> Object {
    ServiceAccount { metadata, ..ServiceAccount::default() }.into()
}

fn apply_request(object: &Object) -> ApplyRequest {
    let manifest = manifest::to_value(object).to_string().into();
    ApplyRequest { manifest, field_manager: "me".to_owned(), ..ApplyRequest::default() }
}

async fn wait_for_sealing_key(registry: &mut Registry) {
    create_when_key_is_active(registry, "kind: Secret\nmetadata: {name: first}").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_objects_are_stored_through_every_server_and_one_byte_more_is_refused() {
    let cluster = Cluster::prepare_with_long_timeouts(2).start_all().await;
    wait_for_sealing_key(&mut cluster.admin(0)).await;
    eventually("apply version 9", || async {
        let large = account(metadata("first", ANNOTATIONS_BYTES_MAX));
        create(&mut cluster.admin(0), large).await.is_ok()
    })
    .await;
    for index in 0..2 {
        let mut registry = cluster.admin(index);
        let name = format!("largest-{index}");
        let full = || metadata(&name, ANNOTATIONS_BYTES_MAX);
        for oversized in
            [secret(full(), SECRET_BYTES_MAX + 1), config_map(full(), CONFIG_MAP_BYTES_MAX + 1)]
        {
            assert_error_names_limit(
                &create(&mut registry, oversized).await.unwrap_err(),
                "data",
                1 << 20,
            );
        }
        let oversized = config_map(metadata(&name, ANNOTATIONS_BYTES_MAX + 1), 1);
        let status = create(&mut registry, oversized).await.unwrap_err();
        assert_error_names_limit(&status, "metadata.annotations", 256 << 10);

        // Write it as JSON, with field managers.
        registry.apply(apply_request(&secret(full(), SECRET_BYTES_MAX))).await.unwrap();
        let read = get(&mut cluster.admin(1 - index), key("Secret", "default", &name)).await;
        let Some(Body::Secret(read)) = read.unwrap().body else { panic!("expected a Secret") };
        assert!(read.data["release"] == vec![0xff; SECRET_BYTES_MAX]);

        // Write it on a stream, between small writes.
        let objects = [
            account(metadata(&format!("before-{index}"), 1)),
            config_map(full(), CONFIG_MAP_BYTES_MAX),
            account(full()),
            account(metadata(&format!("after-{index}"), 1)),
        ];
        let writes = (1..).zip(objects).map(|(sequence, object)| {
            let create = CreateRequest { object: Some(object), ..CreateRequest::default() };
            StreamedWrite {
                sequence,
                return_object: false,
                operation: Some(Operation::Create(create)),
            }
        });
        let messages = tokio_stream::iter([WriteStreamRequest { writes: writes.collect() }]);
        let mut responses = registry.write_stream(messages).await.unwrap().into_inner();
        let mut results = Vec::new();
        while let Some(response) = responses.message().await.unwrap() {
            results.extend(response.results);
        }
        assert!(
            results.iter().all(|result| matches!(result.outcome, Some(Outcome::Written(_)))),
            "{results:?}"
        );
        assert!(
            results.len() == 4 && results.is_sorted_by_key(|result| result.revision),
            "{results:?}"
        );
    }

    let mut registry = cluster.admin(0);
    let kind = "ConfigMap".to_owned();
    let namespace = "default".to_owned();
    let list =
        ListRequest { kind: kind.clone(), namespace: namespace.clone(), ..Default::default() };
    assert_eq!(registry.list(list).await.unwrap().into_inner().items.len(), 2);
    // Together they are too large for one entry to delete.
    for more in [true, false] {
        let all = DeleteCollectionRequest {
            kind: kind.clone(),
            namespace: namespace.clone(),
            ..Default::default()
        };
        let page = registry.delete_collection(all).await.unwrap().into_inner();
        assert_eq!((page.items.len(), page.more), (1, more));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_objects_are_refused_until_every_server_has_apply_version_9() {
    const OLD_LIMIT: usize = 64 * 1024;
    let mut cluster = Cluster::prepare_with_long_timeouts(2);
    cluster.configs[1].apply_version_max = ApplyVersion::WITH_DISRUPTION_BUDGETS;
    let cluster = cluster.start_all().await;
    wait_for_sealing_key(&mut cluster.admin(0)).await;
    let secret_bytes = OLD_LIMIT - "release".len();
    for index in 0..2 {
        let mut registry = cluster.admin(index);
        let name = format!("large-{index}");
        for (object, feature) in [
            (secret(metadata(&name, 1), secret_bytes + 1), "secrets of more than 65536"),
            (account(metadata(&name, OLD_LIMIT + 1)), "annotations of more than 65536"),
            (config_map(metadata(&name, 1), OBJECT_BYTES_MAX), "objects of more than 98304"),
        ] {
            let status = create(&mut registry, object).await.unwrap_err();
            assert_eq!(status.message(), format!("not all servers support {feature} bytes yet"));
            assert_eq!(error_info(&status).reason, "UPGRADE_PENDING");
        }
        create(&mut registry, secret(metadata(&name, 1), secret_bytes)).await.unwrap();
        create(&mut registry, account(metadata(&name, OLD_LIMIT))).await.unwrap();
        let over_limit =
            create(&mut registry, config_map(metadata(&name, 1), CONFIG_MAP_BYTES_MAX + 1)).await;
        check_reason(over_limit, "INVALID");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_write_overtakes_the_large_writes_of_another_caller() {
    const LARGE_WRITES: usize = 32;
    let cluster = Cluster::start(1).await;
    let noisy = cluster.registry(0, Some(cluster.token("noisy", &["system:admins"])));
    let names: Vec<_> = (0..LARGE_WRITES).map(|number| format!("large-{number}")).collect();
    for name in &names {
        create(&mut noisy.clone(), config_map(metadata(name, 1), CONFIG_MAP_BYTES_MAX))
            .await
            .unwrap();
    }
    // These requests are small and arrive at once, but each produces an entry of 1 MiB.
    let patch = async |name: &String| {
        let merge_patch = r#"{"metadata":{"labels":{"a":"b"}}}"#.into();
        let key = Some(key("ConfigMap", "default", name));
        let request = PatchRequest { key, merge_patch, ..PatchRequest::default() };
        loop {
            match noisy.clone().patch(request.clone()).await {
                Ok(written) => return written.into_inner().revision,
                Err(status) => assert_eq!(status.code(), Code::ResourceExhausted, "{status}"),
            }
        }
    };
    let mut quiet = cluster.admin(0);
    create(&mut quiet, account(metadata("connected", 1))).await.unwrap();
    let mut patches: FuturesUnordered<_> = names.iter().map(patch).collect();
    patches.next().await;
    let (small, large) = tokio::join!(
        create(&mut quiet, account(metadata("small", 1))),
        patches.collect::<Vec<_>>()
    );
    let small = small.unwrap().revision;
    let overtaken = large.iter().filter(|revision| **revision > small).count();
    assert!(overtaken >= LARGE_WRITES / 4, "{small} among {large:?}");
}
