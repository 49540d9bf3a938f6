//! Tests of each limit, at the limit and one above it. A rejection must name the limit and suggest
//! a remedy.

use std::time::Duration;

use boss_proto::{
    limits::{
        ANNOTATIONS_BYTES_MAX, FINALIZERS_MAX, HEADER_LIST_BYTES_HARD_MAX, HEADER_LIST_BYTES_MAX,
        LABEL_VALUE_LEN_MAX, LABELS_MAX, LIST_PAGE_BYTES_MAX, LIST_PAGE_DEFAULT, LIST_PAGE_MAX,
        NAME_LEN_MAX, OBJECT_BYTES_MAX, OWNERS_MAX, PAGE_TOKEN_BYTES_MAX, REQUEST_BYTES_MAX,
        SELECTOR_LEN_MAX, STREAMS_PER_CONNECTION_MAX, TOKEN_BYTES_MAX, TXN_OPERATIONS_MAX,
    },
    object::Resource,
    v1::{
        Container, CreateRequest, ListRequest, ListResponse, Namespace, Object, ObjectMeta,
        OwnerReference, Pod, PodSpec, TxnOperation, TxnRequest, WatchRequest, object::Body,
        registry_client::RegistryClient, txn_operation::Operation,
    },
};
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tonic::{Code, Request};

use crate::{raw::raw, support::*};

fn account(change: impl FnOnce(&mut ObjectMeta)) -> Object {
    let mut object = object("kind: ServiceAccount\nmetadata: {name: placeholder}");
    change(object.metadata_mut().unwrap());
    object
}

fn account_named(name: &str) -> Object {
    account(|metadata| name.clone_into(&mut metadata.name))
}

fn letters(count: usize) -> String {
    "a".repeat(count)
}

fn with_labels(count: usize) -> Object {
    account(|metadata| {
        metadata.name = format!("labels-{count}");
        metadata.labels = (0..count).map(|number| (format!("l{number}"), String::new())).collect();
    })
}

fn with_label_value(len: usize) -> Object {
    account(|metadata| {
        metadata.name = format!("value-{len}");
        metadata.labels.insert("l".to_owned(), letters(len));
    })
}

fn with_label_key(name_len: usize) -> Object {
    account(|metadata| {
        metadata.name = format!("key-{name_len}");
        metadata.labels.insert(format!("example.com/{}", letters(name_len)), String::new());
    })
}

/// Builds an object of a kind whose names must be DNS labels.
fn namespace_with_name_len(len: usize) -> Object {
    let metadata = ObjectMeta { name: letters(len), ..ObjectMeta::default() };
    Namespace { metadata: Some(metadata), ..Namespace::default() }.into_object()
}

fn with_annotations(bytes: usize) -> Object {
    account(|metadata| {
        metadata.name = format!("annotations-{bytes}");
        metadata.annotations.insert("a".to_owned(), letters(bytes - 1));
    })
}

fn with_finalizers(count: usize) -> Object {
    account(|metadata| {
        metadata.name = format!("finalizers-{count}");
        metadata.finalizers = (0..count).map(|number| format!("example.com/f{number}")).collect();
    })
}

fn with_owners(owners: &[OwnerReference]) -> Object {
    account(|metadata| {
        metadata.name = format!("owners-{}", owners.len());
        metadata.owner_references = owners.to_vec();
    })
}

/// Builds a pod with an argument of this size. It cannot come from a manifest, because parsing
/// would already reject it.
fn with_argument(bytes: usize) -> Object {
    let container = Container {
        name: "main".to_owned(),
        command: vec!["true".to_owned()],
        args: vec![letters(bytes)],
        ..Container::default()
    };
    let spec = PodSpec {
        sandbox_class: "process".to_owned(),
        containers: vec![container],
        ..PodSpec::default()
    };
    let metadata = ObjectMeta {
        name: format!("large-{bytes}"),
        namespace: "default".to_owned(),
        ..ObjectMeta::default()
    };
    Pod { metadata: Some(metadata), spec: Some(spec), ..Pod::default() }.into_object()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_at_its_limits_is_stored_and_one_above_is_refused_with_the_limit() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    /// Builds an object with a part of the given length.
    type Build = fn(usize) -> Object;
    let cases: [(&str, Build, usize); 6] = [
        ("metadata.name", namespace_with_name_len, NAME_LEN_MAX),
        ("metadata.labels", with_labels, LABELS_MAX),
        ("metadata.labels[\"l\"]", with_label_value, LABEL_VALUE_LEN_MAX),
        ("metadata.labels[\"example.com/", with_label_key, NAME_LEN_MAX),
        ("metadata.annotations", with_annotations, ANNOTATIONS_BYTES_MAX),
        ("metadata.finalizers", with_finalizers, FINALIZERS_MAX),
    ];
    for (field, build, limit) in cases {
        create(&mut registry, build(limit))
            .await
            .unwrap_or_else(|status| panic!("{field} at {limit}: {status}"));
        let status = create(&mut registry, build(limit + 1)).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{field}: {status}");
        assert!(error_info(&status).field.starts_with(field), "{field}: {:?}", error_info(&status));
        assert!(status.message().contains(&limit.to_string()), "{field}: {status}");
    }
    let mut owners = Vec::new();
    for number in 0..=OWNERS_MAX {
        let owner = create(&mut registry, account_named(&format!("owner-{number}")))
            .await
            .unwrap()
            .object
            .unwrap();
        let metadata = owner.metadata().unwrap();
        owners.push(OwnerReference {
            kind: "ServiceAccount".to_owned(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            ..OwnerReference::default()
        });
    }
    create(&mut registry, with_owners(&owners[..OWNERS_MAX])).await.unwrap();
    let status = create(&mut registry, with_owners(&owners)).await.unwrap_err();
    assert!(
        error_info(&status).field.starts_with("metadata.ownerReferences"),
        "{:?}",
        error_info(&status)
    );
    assert!(status.message().contains(&OWNERS_MAX.to_string()), "{status}");

    let max = OBJECT_BYTES_MAX + ANNOTATIONS_BYTES_MAX;
    let status = create(&mut registry, with_argument(max)).await.unwrap_err();
    assert_eq!(error_info(&status).reason, "TOO_LARGE", "{status}");
    assert!(
        status.message().contains(&max.to_string()) && !error_info(&status).hint.is_empty(),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_requests_get_the_servers_own_error() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    let status = create(&mut registry, with_argument(REQUEST_BYTES_MAX)).await.unwrap_err();
    assert_eq!(
        (status.code(), error_info(&status).reason.as_str()),
        (Code::InvalidArgument, "TOO_LARGE"),
        "{status}"
    );
    let limit = REQUEST_BYTES_MAX.to_string();
    assert!(status.message().contains(&limit) && !error_info(&status).hint.is_empty(), "{status}");
    let send_zeros = async |count: usize| {
        let mut request = Request::new(Bytes::from(vec![0; count]));
        let token = format!("Bearer {}", cluster.token("admin", &["system:admins"]));
        request.metadata_mut().insert("authorization", token.parse().unwrap());
        raw(cluster.channel(0, None), "/boss.v1.Registry/List", request).await.unwrap_err()
    };
    let at_limit = send_zeros(REQUEST_BYTES_MAX).await;
    let above_limit = send_zeros(REQUEST_BYTES_MAX + 1).await;
    assert!(
        !at_limit.message().contains(&limit) && above_limit.message().contains(&limit),
        "{at_limit}, {above_limit}"
    );

    let with_header = |bytes: usize| {
        let mut request =
            Request::new(ListRequest { kind: "Pod".to_owned(), ..ListRequest::default() });
        request.metadata_mut().insert("x-padding", letters(bytes).parse().unwrap());
        let mut registry = cluster.admin(0);
        async move { registry.list(request).await }
    };
    with_header(HEADER_LIST_BYTES_MAX as usize / 2).await.unwrap();
    let status = with_header(HEADER_LIST_BYTES_MAX as usize).await.unwrap_err();
    assert_eq!(
        (status.code(), error_info(&status).reason.as_str()),
        (Code::InvalidArgument, "TOO_LARGE"),
        "{status}"
    );
    assert!(
        status.message().contains(&HEADER_LIST_BYTES_MAX.to_string())
            && !error_info(&status).hint.is_empty(),
        "{status}"
    );
    // The connection itself rejects much larger headers. It counts the whole header list, including
    // method and path.
    let status = with_header(HEADER_LIST_BYTES_HARD_MAX as usize - 4_096).await.unwrap_err();
    assert_eq!(error_info(&status).reason, "TOO_LARGE", "{status}");
    let status = with_header(HEADER_LIST_BYTES_HARD_MAX as usize).await.unwrap_err();
    assert!(status.metadata().get_bin("boss-error-bin").is_none(), "{status:?}");

    let status = cluster
        .registry(0, Some(letters(TOKEN_BYTES_MAX + 1)))
        .list(ListRequest::default())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    assert!(
        status.message().contains(&TOKEN_BYTES_MAX.to_string())
            && !error_info(&status).hint.is_empty(),
        "{status}"
    );
}

/// Third-party clients accept messages of 4 MiB by default, as tonic's do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_maximum_size_page_fits_the_default_client_limit() {
    const MESSAGE_BYTES: usize = 4 * 1024 * 1024;
    /// The framing overhead counted for each item.
    const FRAME_BYTES: usize = 8;
    let cluster = Cluster::start(1).await;
    let map = |name: &str, bytes: usize| {
        let mut object = object(&format!("kind: ConfigMap\nmetadata: {{name: {name}}}"));
        let Some(Body::ConfigMap(map)) = &mut object.body else { panic!("not a ConfigMap") };
        map.data.insert("text".to_owned(), letters(bytes));
        object
    };
    let large = OBJECT_BYTES_MAX - 4_096;
    let count = LIST_PAGE_BYTES_MAX / (large + 512);
    for number in 0..count {
        create(&mut cluster.admin(0), map(&format!("a-{number:02}"), large)).await.unwrap();
    }
    let bearer = Bearer::new(Some(cluster.token("admin", &["system:admins"])));
    let page = || {
        let mut client = RegistryClient::with_interceptor(cluster.channel(0, None), bearer.clone());
        let kind = "ConfigMap".to_owned();
        let namespace = "default".to_owned();
        let request = ListRequest { kind, namespace, ..ListRequest::default() };
        async move { client.list(request).await.expect("the client accepts the page").into_inner() }
    };
    let page_bytes = |items: &[Object]| -> usize {
        items.iter().map(|item| item.encoded_len() + FRAME_BYTES).sum()
    };
    // The last object fills the page exactly.
    let mut last = create(&mut cluster.admin(0), map("z", 20_000)).await.unwrap().object.unwrap();
    for excess in [0, 1] {
        let room = LIST_PAGE_BYTES_MAX + excess - page_bytes(&page_without(page().await, "z"));
        loop {
            let size = page_bytes(std::slice::from_ref(&last));
            if size == room {
                break;
            }
            let Some(Body::ConfigMap(map)) = &mut last.body else { panic!("not a ConfigMap") };
            let text = map.data.get_mut("text").expect("the ConfigMap has text");
            *text = letters(text.len() + room - size);
            last = update(&mut cluster.admin(0), last).await.unwrap().object.unwrap();
        }
        let page = page().await;
        let items = if excess == 0 { count + 1 } else { count };
        assert_eq!((page.items.len(), page.next_page_token.is_empty()), (items, excess == 0));
        assert!(page.encoded_len() <= MESSAGE_BYTES, "{}", page.encoded_len());
    }
}

fn page_without(page: ListResponse, name: &str) -> Vec<Object> {
    let mut items = page.items;
    items.retain(|item| item.metadata().is_some_and(|metadata| metadata.name != name));
    items
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_enforce_their_limits() {
    let cluster = Cluster::start(1).await;
    let names: Vec<String> = (0..=LIST_PAGE_MAX).map(|number| format!("n-{number}")).collect();
    for chunk in names.chunks(TXN_OPERATIONS_MAX) {
        let create_operation = |name: &String| {
            let request =
                CreateRequest { object: Some(account_named(name)), ..CreateRequest::default() };
            TxnOperation { operation: Some(Operation::Create(request)) }
        };
        let request = TxnRequest {
            success: chunk.iter().map(create_operation).collect(),
            ..TxnRequest::default()
        };
        assert!(cluster.admin(0).txn(request).await.unwrap().into_inner().succeeded);
    }
    let list = |change: fn(&mut ListRequest)| {
        let mut request = ListRequest {
            kind: "ServiceAccount".to_owned(),
            namespace: "default".to_owned(),
            ..ListRequest::default()
        };
        change(&mut request);
        let mut registry = cluster.admin(0);
        async move { registry.list(request).await.map(tonic::Response::into_inner) }
    };
    let page = list(|request| request.limit = LIST_PAGE_MAX as u32 + 1).await.unwrap();
    assert_eq!(
        page.items.len(),
        LIST_PAGE_MAX,
        "a larger page is cut to the limit and continues with its token"
    );
    assert!(!page.next_page_token.is_empty());
    let page = list(|_| ()).await.unwrap();
    assert_eq!(
        page.items.len(),
        LIST_PAGE_DEFAULT,
        "a list without a limit gets the default page size"
    );
    assert!(!page.next_page_token.is_empty());

    let status =
        list(|request| request.label_selector = letters(SELECTOR_LEN_MAX + 1)).await.unwrap_err();
    assert_eq!(
        (status.code(), error_info(&status).field.as_str()),
        (Code::InvalidArgument, "labelSelector"),
        "{status}"
    );
    assert!(status.message().contains(&SELECTOR_LEN_MAX.to_string()), "{status}");

    let status = list(|request| request.page_token = vec![1; PAGE_TOKEN_BYTES_MAX + 1].into())
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), error_info(&status).field.as_str()),
        (Code::InvalidArgument, "pageToken"),
        "{status}"
    );
    assert!(!error_info(&status).hint.is_empty(), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_above_the_connection_limit_waits_for_a_free_slot() {
    let cluster = Cluster::start(1).await;
    let registry = cluster.admin(0);
    let open = || {
        let mut registry = registry.clone();
        let request = WatchRequest { kind: "Pod".to_owned(), ..WatchRequest::default() };
        async move { registry.watch(request).await.unwrap() }
    };
    let mut watches = Vec::new();
    while watches.len() < STREAMS_PER_CONNECTION_MAX as usize {
        let batch_size = (STREAMS_PER_CONNECTION_MAX as usize - watches.len()).min(64);
        watches.extend(join_all((0..batch_size).map(|_| open())).await);
    }
    let mut one_more = Box::pin(open());
    let waited = tokio::time::timeout(Duration::from_millis(500), &mut one_more).await;
    assert!(waited.is_err(), "the connection is at its stream limit");
    watches.pop();
    tokio::time::timeout(TIMEOUT, one_more).await.expect("a slot is free");
}

#[test]
fn the_largest_object_fits_into_a_request() {
    assert!(with_argument(OBJECT_BYTES_MAX).encoded_len() < REQUEST_BYTES_MAX);
}
