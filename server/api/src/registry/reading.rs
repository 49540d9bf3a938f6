//! Handles gets, lists and watches: converts requests to queries, and stored bytes to responses.

use std::{pin::Pin, sync::Arc};

use boss_kubernetes::custom::CustomForm;
use boss_proto::{
    encoded::{GetResponse, ListResponse, WatchBody, WatchEvent, WatchResponse},
    ids::Revision,
    key::Key,
    kind::Kind,
    v1::{
        Bookmark, Consistency as WireConsistency, GetRequest, ListRequest, Object, ObjectMeta,
        WatchRequest, object::Body,
    },
    wire::Wire,
};
use boss_raft_state::View;
use boss_server_access::{
    auth::Identity,
    error::{Error, Refusal, read, status::to_status},
};
use boss_server_registry::reads::{
    self, Consistency, Delivery, GetQuery, ListQuery, Reads, WatchQuery,
};
use futures_util::{Stream, StreamExt};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The response stream of a watch.
pub(crate) type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

pub(super) async fn get(
    reads: &Reads,
    identity: &Identity,
    request: &GetRequest,
) -> Result<GetResponse, Error> {
    let consistency = Consistency::from_proto(request.consistency(), request.min_revision);
    let key = request
        .key
        .as_ref()
        .ok_or_else(|| Error::invalid("key", "is missing", "specify the object's key"))?;
    await_definition(reads, &key.kind).await?;
    let key = Key::try_from(key)
        .map_err(|error| Error::invalid(format!("key.{}", error.field), error.problem, ""))?;
    let subresource = match &*request.subresource {
        "" => "",
        "status" if key.kind.has_status() => "status",
        "resize" if key.kind == Kind::Pod => "resize",
        "ephemeralcontainers" if key.kind == Kind::Pod => "ephemeralcontainers",
        "scale" if key.kind.has_scale() || key.kind.is_custom() => "scale",
        _ => {
            let problem = format!("does not exist for {}", key.kind);
            return Err(Error::invalid("subresource", problem, "omit the subresource"));
        }
    };
    let query = GetQuery { key, consistency, at: request.at_revision.map(Revision), subresource };
    let (record, revision) = reads.get(identity, query).await?;
    let object = match subresource {
        "scale" => scale_only(&reads.view(), (*record.object).clone()).to_vec().into(),
        _ => reads.encode_for_reader(&record)?,
    };
    Ok(GetResponse { object, revision: revision.0 })
}

/// Removes the fields that a caller with access to only the `scale` subresource may not read. That
/// includes annotations, which may hold a copy of the manifest.
fn scale_only(view: &View, mut object: Object) -> Object {
    if let Some(custom) = object.custom_mut() {
        match view.catalog().get(&custom.resource).and_then(CustomForm::storage) {
            Some(form) => form.keep_only_scale(custom),
            None => (custom.content, custom.status) = Default::default(),
        }
    }
    if let Some(template) = object.body.as_mut().and_then(Body::template_mut) {
        template.clear();
    }
    if let Some(metadata) = object.metadata_mut() {
        let ObjectMeta { name, namespace, uid, resource_version, creation_timestamp, .. } =
            std::mem::take(metadata);
        *metadata = ObjectMeta {
            name,
            namespace,
            uid,
            resource_version,
            creation_timestamp,
            ..ObjectMeta::default()
        };
    }
    object
}

pub(super) async fn list(
    reads: &Reads,
    identity: &Arc<Identity>,
    request: ListRequest,
) -> Result<ListResponse, Error> {
    await_definition(reads, &request.kind).await?;
    let page = reads.list(identity, list_query(request)?).await?;
    let items = page
        .items
        .iter()
        .map(|record| reads.encode_for_reader(record))
        .collect::<Result<_, _>>()?;
    Ok(ListResponse {
        items,
        revision: page.revision.0,
        next_page_token: page.next,
        remaining: page.remaining,
    })
}

/// Opens a watch. It ends with an error when `stopping` is cancelled, so that the client reconnects
/// elsewhere.
pub(super) async fn watch(
    reads: &Reads,
    identity: Arc<Identity>,
    request: WatchRequest,
    stopping: CancellationToken,
) -> Result<WatchStream, Error> {
    await_definition(reads, &request.kind).await?;
    let watch = reads.watch(identity, watch_query(request)?).await?;
    let stream_reads = reads.clone();
    let deliveries = watch.map(move |delivery| {
        delivery
            .and_then(|delivery| to_message(&stream_reads, delivery))
            .map_err(|error| to_status(&error.into()))
    });
    let stopped = to_status(&read::Error::ShuttingDown.into());
    let shutdown = futures_util::stream::once(std::future::ready(Err(stopped)));
    Ok(Box::pin(deliveries.take_until(stopping.cancelled_owned()).chain(shutdown)))
}

/// Catches up with the leader before a custom kind is reported as unknown.
async fn await_definition(reads: &Reads, kind: &str) -> Result<(), Error> {
    if kind.contains('.') && Kind::find_custom(kind, true).is_none() {
        reads.at(Consistency::Linearizable).await?;
    }
    Ok(())
}

pub(crate) fn list_query(request: ListRequest) -> Result<ListQuery, Refusal> {
    let consistency = Consistency::from_proto(request.consistency(), request.min_revision);
    let at = request.at_revision.map(Revision);
    let count_remaining = request.count_remaining;
    let ListRequest { kind, namespace, label_selector, field_selector, limit, page_token, .. } =
        request;
    let (kind, selector) = reads::parse_selection(&kind, &label_selector, &field_selector)?;
    let namespace = check_namespace(kind, namespace)?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    Ok(ListQuery { kind, namespace, selector, limit, page_token, consistency, at, count_remaining })
}

pub(crate) fn watch_query(request: WatchRequest) -> Result<WatchQuery, Refusal> {
    let WatchRequest { kind, namespace, label_selector, field_selector, from_revision, name } =
        request;
    let (kind, selector) = reads::parse_selection(&kind, &label_selector, &field_selector)?;
    let namespace = check_namespace(kind, namespace)?;
    let name = (!name.is_empty()).then_some(name);
    Ok(WatchQuery { kind, namespace, name, selector, from: from_revision.map(Revision) })
}

fn check_namespace(kind: Kind, namespace: String) -> Result<Option<String>, Refusal> {
    match (namespace.is_empty(), kind.is_namespaced()) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(namespace)),
        (false, false) => Err(Refusal::invalid(
            "namespace",
            format!("is set, but {kind} objects are not namespaced"),
            "",
        )),
    }
}

fn to_message(reads: &Reads, delivery: Delivery) -> Result<WatchResponse, read::Error> {
    let body = match delivery {
        Delivery::Event { kind, record, revision } => {
            let object = reads.encode_for_reader(&record)?;
            WatchBody::Event(WatchEvent { r#type: kind.into(), object, revision: revision.0 })
        }
        Delivery::Bookmark { revision, initial_list_end } => {
            WatchBody::Bookmark(Bookmark { revision: revision.0, initial_list_end })
        }
    };
    Ok(WatchResponse { body: Some(body) })
}

// The only values are linearizable and local. An unknown number decodes as 0, which must be the
// stricter one.
const _: () = assert!(WireConsistency::Linearizable as i32 == 0);
