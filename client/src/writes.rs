//! Further kinds of writes: patches, server-side apply, bulk deletion, transactions and dry runs.

use boss_proto::{
    key::Key,
    v1::{self, RequestId},
};

use crate::{
    Client, Error, Query,
    client::{malformed_response, registry},
    write_stream::{WriteStream, WriteStreamOptions},
};

/// Options for a write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Validates the write without committing it. The response is the object as it would be stored.
    pub dry_run: bool,
    /// The field manager. Empty means the caller's name.
    pub field_manager: String,
}

/// Options for a patch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PatchOptions {
    /// Patches only the status, instead of everything but the status.
    pub status: bool,
    /// Preconditions on the object.
    pub preconditions: Option<v1::Preconditions>,
    /// The general write options.
    pub write: WriteOptions,
}

/// The part of an object that a write changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subresource {
    /// The object itself, without its status.
    None,
    /// The status.
    Status,
    /// The number of replicas.
    Scale,
    /// The ephemeral containers of a pod.
    EphemeralContainers,
    /// The CPU and memory of a pod.
    Resize,
}

/// Options for deleting a collection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CollectionOptions {
    /// The propagation policy for dependents.
    pub propagation: v1::Propagation,
    /// Overrides the pods' grace period.
    pub grace_period_seconds: Option<u32>,
    /// Only reports what would be deleted.
    pub dry_run: bool,
}

impl Client {
    /// Like [`Client::create`], with options.
    pub async fn create_with(
        &self,
        object: v1::Object,
        options: &WriteOptions,
    ) -> Result<v1::Object, Error> {
        let WriteOptions { dry_run, field_manager } = options;
        let build_request = |id| v1::CreateRequest {
            object: Some(object.clone()),
            request_id: Some(id),
            dry_run: *dry_run,
            field_manager: field_manager.clone(),
        };
        self.written_object(
            self.write(build_request, |channel, request| async move {
                registry(channel).create(request).await
            })
            .await?,
        )
    }

    /// Like [`Client::update`], with options.
    pub async fn update_with(
        &self,
        object: v1::Object,
        options: &WriteOptions,
    ) -> Result<v1::Object, Error> {
        let WriteOptions { dry_run, field_manager } = options;
        let build_request = |id| v1::UpdateRequest {
            object: Some(object.clone()),
            request_id: Some(id),
            dry_run: *dry_run,
            field_manager: field_manager.clone(),
        };
        self.written_object(
            self.write(build_request, |channel, request| async move {
                registry(channel).update(request).await
            })
            .await?,
        )
    }

    /// Applies a JSON merge patch (RFC 7386).
    pub async fn patch(
        &self,
        key: &Key,
        merge_patch: &serde_json::Value,
        options: &PatchOptions,
    ) -> Result<v1::Object, Error> {
        let text = merge_patch.to_string();
        let build_request = |id| v1::PatchRequest {
            key: Some(key.to_proto()),
            request_id: Some(id),
            merge_patch: text.clone().into(),
            status: options.status,
            preconditions: options.preconditions.clone(),
            dry_run: options.write.dry_run,
            field_manager: options.write.field_manager.clone(),
            scale: false,
            ..v1::PatchRequest::default()
        };
        self.written_object(
            self.write(build_request, |channel, request| async move {
                registry(channel).patch(request).await
            })
            .await?,
        )
    }

    /// Patches, applies or replaces the Kubernetes form of an object. Needs apply version 9.
    pub async fn patch_kubernetes(
        &self,
        key: &Key,
        patch: v1::KubernetesPatch,
        subresource: Subresource,
        options: &WriteOptions,
    ) -> Result<v1::Object, Error> {
        let build_request = |id| v1::PatchRequest {
            key: Some(key.to_proto()),
            request_id: Some(id),
            kubernetes: Some(patch.clone()),
            status: subresource == Subresource::Status,
            scale: subresource == Subresource::Scale,
            ephemeral_containers: subresource == Subresource::EphemeralContainers,
            resize: subresource == Subresource::Resize,
            dry_run: options.dry_run,
            field_manager: options.field_manager.clone(),
            ..v1::PatchRequest::default()
        };
        let send = |channel, request| async move { registry(channel).patch(request).await };
        self.written_object(self.write(build_request, send).await?)
    }

    /// Sets a workload's replica count. Requires permission only on its `scale` subresource.
    pub async fn scale(
        &self,
        key: &Key,
        replicas: u32,
        preconditions: Option<v1::Preconditions>,
        options: &WriteOptions,
    ) -> Result<v1::Object, Error> {
        let text = serde_json::json!({ "spec": { "replicas": replicas } }).to_string();
        let build_request = |id| v1::PatchRequest {
            key: Some(key.to_proto()),
            request_id: Some(id),
            merge_patch: text.clone().into(),
            status: false,
            preconditions: preconditions.clone(),
            dry_run: options.dry_run,
            field_manager: options.field_manager.clone(),
            scale: true,
            ..v1::PatchRequest::default()
        };
        self.written_object(
            self.write(build_request, |channel, request| async move {
                registry(channel).patch(request).await
            })
            .await?,
        )
    }

    /// Applies a manifest with server-side apply. `force` takes over fields that other managers
    /// own. The options must name the field manager.
    pub async fn apply(
        &self,
        manifest: &serde_json::Value,
        force: bool,
        options: &WriteOptions,
    ) -> Result<v1::Object, Error> {
        let request = boss_proto::manifest::apply_request(manifest);
        let build_request = |id| v1::ApplyRequest {
            request_id: Some(id),
            field_manager: options.field_manager.clone(),
            force,
            dry_run: options.dry_run,
            ..request.clone()
        };
        self.written_object(
            self.write(build_request, |channel, request| async move {
                registry(channel).apply(request).await
            })
            .await?,
        )
    }

    /// Deletes every object that matches a query, page by page, and returns those deleted or marked
    /// for deletion. If a response is lost, the objects of that page are deleted but not reported.
    pub async fn delete_collection(
        &self,
        query: &Query,
        options: &CollectionOptions,
    ) -> Result<Vec<v1::CollectedObject>, Error> {
        let request = v1::DeleteCollectionRequest {
            kind: query.kind.to_string(),
            namespace: query.namespace.clone(),
            label_selector: query.labels.clone(),
            field_selector: query.fields.clone(),
            propagation: options.propagation.into(),
            grace_period_seconds: options.grace_period_seconds,
            dry_run: options.dry_run,
            limit: 0,
        };
        let mut items = Vec::new();
        loop {
            let send = |channel, request| async move {
                registry(channel).delete_collection(request).await
            };
            let page = self.unary(request.clone(), send).await?;
            self.observe_revision(page.revision);
            items.extend(page.items);
            // A dry run would return the same page forever.
            if !page.more || options.dry_run {
                return Ok(items);
            }
        }
    }

    /// Evaluates the comparisons, then runs one of two lists of operations atomically, in one
    /// revision. The request id is set by this method.
    pub async fn txn(&self, txn: v1::TxnRequest) -> Result<v1::TxnResponse, Error> {
        let build_request = |id: RequestId| v1::TxnRequest { request_id: Some(id), ..txn.clone() };
        let response =
            self.write(build_request, |channel, request| async move {
                registry(channel).txn(request).await
            })
            .await?;
        self.observe_revision(response.revision);
        match response.results.iter().find(|result| result.result.is_none()) {
            Some(_) => Err(malformed_response("a transaction response without its results")),
            None => Ok(response),
        }
    }

    /// Opens a stream for many writes. They are pipelined and acknowledged individually, and the
    /// stream is reopened if its server fails.
    #[must_use]
    pub fn write_stream(
        &self,
        tasks: &boss_base::tasks::Tasks,
        options: WriteStreamOptions,
    ) -> WriteStream {
        WriteStream::start(self.clone(), tasks, options)
    }
}
