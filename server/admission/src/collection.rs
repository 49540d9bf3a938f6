//! Admits a collection delete: lists the objects that match a selector and deletes each, one page
//! at a time.

use std::cell::RefCell;

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{BATCH_BYTES_MAX, COMMAND_BYTES_MAX, DELETE_COLLECTION_MAX},
    raft::v1::Operation,
    selector::Selector,
    v1::{DeleteCollectionRequest, DeleteRequest, Preconditions},
};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Refusal};
use prost::Message;

use super::{AdmissionContext, AdmissionNotes, LeaderInputs, built_in, check_credential, checks};

/// The page size if webhooks review each deletion. The calls of one page are made in parallel.
const REVIEWED_PAGE_MAX: usize = 64;

/// One page of a collection delete.
#[derive(Debug)]
pub struct Collection {
    /// The key of each object, with the operation that deletes it.
    pub operations: Vec<(Key, Operation)>,
    /// Whether more objects match than fit into this page.
    pub has_more: bool,
    /// Warnings for the caller.
    pub warnings: Vec<String>,
}

/// Builds the next page of a collection delete. Terminating objects are skipped, because they need
/// no second delete.
pub fn collect(
    view: &View,
    identity: &Identity,
    request: &DeleteCollectionRequest,
    inputs: LeaderInputs<'_>,
) -> Result<Collection, Refusal> {
    check_credential(view, identity)?;
    let caller = identity.caller();
    let notes: RefCell<AdmissionNotes> = RefCell::default();
    let dry_run = request.dry_run;
    let context = AdmissionContext {
        view,
        identity,
        caller: &caller,
        request_id: None,
        inputs,
        dry_run,
        notes: &notes,
    };
    // The results would reveal other nodes' objects to an agent.
    if let Some(node) = identity.node() {
        return Err(Refusal::Forbidden {
            reason: format!("the agent of node {node} may not delete collections"),
        });
    }
    let (kind, selector) = check(&context, request)?;
    // Each delete is authorized separately and records its own grant.
    *notes.borrow_mut() = AdmissionNotes::default();
    let namespace = (!request.namespace.is_empty()).then_some(&*request.namespace);
    let limit = match usize::try_from(request.limit).unwrap_or(usize::MAX) {
        0 => DELETE_COLLECTION_MAX,
        limit => limit.min(DELETE_COLLECTION_MAX),
    };
    let limit = if inputs.webhooks.is_some() { limit.min(REVIEWED_PAGE_MAX) } else { limit };
    let mut pending = Vec::new();
    let mut has_more = false;
    let mut matching = view
        .candidates(kind, namespace, &selector, None)
        .filter(|record| !record.is_terminating() && record.matches(&selector));
    let mut operations = Vec::new();
    let mut bytes = 0;
    // Apply encodes each object once more to delete it, while other writes wait.
    let mut large_bytes = 0;
    let mut warnings = Vec::new();
    for record in matching.by_ref() {
        if built_in::is_built_in(&record.key) {
            warnings.push(built_in::skipped_warning(&record.key));
            continue;
        }
        if operations.len() + pending.len() == limit {
            has_more = true;
            break;
        }
        let delete = DeleteRequest {
            key: Some(record.key.to_proto()),
            preconditions: Some(Preconditions {
                uid: Some(record.uid().to_string()),
                resource_version: None,
            }),
            grace_period_seconds: request.grace_period_seconds,
            propagation: request.propagation,
            ..DeleteRequest::default()
        };
        let operation = match context.delete(delete) {
            Err(refusal @ Refusal::WebhookPending { .. }) => {
                pending.push(refusal);
                continue;
            }
            result => result?,
        };
        bytes += operation.encoded_len();
        large_bytes += if record.is_large() { record.encoded().len() } else { 0 };
        let is_full = bytes > BATCH_BYTES_MAX || large_bytes > COMMAND_BYTES_MAX;
        if is_full && !operations.is_empty() {
            has_more = true;
            break;
        }
        operations.push((record.key.clone(), operation));
    }
    pending.pop().map_or(Ok(Collection { operations, has_more, warnings }), Err)
}

/// Authorizes the list and the delete, and validates the request.
fn check(
    context: &AdmissionContext<'_>,
    request: &DeleteCollectionRequest,
) -> Result<(Kind, Selector), Refusal> {
    let kind: Kind =
        request.kind.parse().map_err(|error| Refusal::invalid("kind", format!("{error}"), ""))?;
    if !kind.is_namespaced() && !request.namespace.is_empty() {
        return Err(Refusal::invalid(
            "namespace",
            format!("is set, but {kind} objects are not namespaced"),
            "",
        ));
    }
    context.authorize(&Attributes::for_collection("list", kind, &request.namespace))?;
    context.authorize(&Attributes::for_collection("delete", kind, &request.namespace))?;
    checks::check_grace_period(request.grace_period_seconds)?;
    let selector = Selector::parse(kind, &request.label_selector, &request.field_selector)
        .map_err(|error| Refusal::invalid("selector", error.to_string(), ""))?;
    super::custom::check_selector(context.view, kind, &selector)?;
    Ok((kind, selector))
}
