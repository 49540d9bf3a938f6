//! Takes snapshots of a pod, rolls it back to one, and forks it.

use std::{collections::BTreeMap, time::Duration};

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    limits::MESSAGE_BYTES_MAX,
    object::Resource,
    snapshots::Phase,
    v1::{self, sandboxes_client::SandboxesClient},
};

use super::{Error, Progress, Sandbox, wait::with_timeout};
use crate::{
    Client, Deadlines, DeleteOptions, Detail, Query, WriteOptions,
    client::malformed_response,
    watch::{EventKind, Item},
};

/// The default time for a snapshot to be captured and replicated.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The deadline of a fork or a restore. Servers wait for up to ten minutes.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(630);

/// The settings that forks get in addition to those of their source.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ForkOptions {
    /// Labels of the pods.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the pods.
    pub annotations: BTreeMap<String, String>,
    /// Owners, such as a Lease, whose deletion deletes the pods. The source's are not inherited.
    pub owners: Vec<v1::OwnerReference>,
    /// Overrides the source's expiry. It counts from the creation of the forks.
    pub expiry: Option<v1::Expiry>,
    /// Overrides the source's idle policy.
    pub idle: Option<v1::IdlePolicy>,
    /// The forks continue with the source's processes. Those of a VM always do.
    pub memory: bool,
}

/// Options for taking a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// The number of nodes that store a copy. Defaults to two.
    pub replicas: Option<u32>,
    /// Whether the cluster's bucket stores a copy too. Defaults to the servers' setting.
    pub location: Option<boss_proto::storage_snapshots::Location>,
    /// The time after which the snapshot is deleted, once no pod uses it.
    pub ttl: Option<Duration>,
    /// The labels of the PodSnapshot.
    pub labels: BTreeMap<String, String>,
    /// Returns as soon as pods can start from the snapshot, before it is acknowledged.
    pub no_wait: bool,
    /// Includes the memory, so that pods continue with the processes. A snapshot of a VM always does.
    pub memory: bool,
    /// How long to wait. Defaults to ten minutes. The cluster continues the snapshot after a
    /// timeout.
    pub timeout: Option<Duration>,
}

impl Sandbox {
    /// Saves the container's files, and the memory of a VM, as a PodSnapshot. The pod keeps running. Volumes are not included.
    /// Returns when the snapshot is acknowledged: synced to disk on all its nodes. One that fails is deleted.
    pub async fn snapshot(
        &self,
        name: &str,
        options: SnapshotOptions,
    ) -> Result<v1::PodSnapshot, Error> {
        let SnapshotOptions { replicas, location, ttl, labels, no_wait, memory, timeout } = options;
        let namespace = self.key.namespace.clone();
        let snapshot_name = name;
        let name = name.to_owned();
        let spec = v1::PodSnapshotSpec {
            pod_name: self.key.name.clone(),
            pod_uid: self.uid.as_ref().map(ToString::to_string).unwrap_or_default(),
            container: self.container.clone(),
            replicas,
            memory,
            location: location.map(|location| location.to_string()).unwrap_or_default(),
            ttl_seconds: ttl.map(|ttl| u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)),
            ..Default::default()
        };
        let metadata = v1::ObjectMeta { namespace, name, labels, ..Default::default() };
        let new =
            v1::PodSnapshot { metadata: Some(metadata), spec: Some(spec), ..Default::default() };
        let write = WriteOptions { dry_run: false, field_manager: self.field_manager.clone() };
        let capture = async {
            let created = self.client.create_with(new.into_object(), &write).await?;
            let created = into_snapshot(created)?;
            if memory && !created.spec.iter().any(|spec| spec.memory) {
                let key = Key::new(Kind::PodSnapshot, &*self.key.namespace, snapshot_name);
                self.client.delete(&key, &DeleteOptions::default()).await?;
                return Err(memory_unsupported());
            }
            let snapshot = self.await_snapshot(created, no_wait).await?;
            self.client.warn(boss_proto::inodes::snapshot_warning(&snapshot).as_slice());
            Ok(snapshot)
        };
        let timeout_message = |waited| {
            format!(
                "it is not ready after {waited} and is still in progress: see `bossctl get snapshots -o wide`"
            )
        };
        match with_timeout(timeout.unwrap_or(SNAPSHOT_TIMEOUT), Box::pin(capture), timeout_message)
            .await
        {
            Err(error) => Err(self.explain_snapshot_error(error).await),
            snapshot => snapshot,
        }
    }

    /// Converts the various errors of snapshotting a deleted pod into [`Error::NotFound`].
    async fn explain_snapshot_error(&self, error: Error) -> Error {
        use crate::Error::{Invalid, Precondition};
        if !matches!(error.api(), Some(Invalid { .. } | Precondition(_))) {
            return error;
        }
        let error = match self.pod().await.map(|pod| pod.metadata.unwrap_or_default()) {
            Ok(metadata) if metadata.deletion_timestamp.is_some() => Error::deleted(),
            Err(not_found @ Error::NotFound(_)) => not_found,
            _ => error,
        };
        self.explain(error).await
    }

    /// Rolls the sandbox back: replaces its pod with one that starts from the snapshot. If the
    /// snapshot cannot be used, the pod stays as it is. Returns a handle to the new pod without
    /// waiting for its start. From apply version 10 on, existing handles stay valid too.
    pub async fn restore(&self, name: &str) -> Result<Self, Error> {
        Box::pin(async move {
            let build_request = |id| v1::RestoreSandboxRequest {
                sandbox: Some(self.reference()),
                request_id: Some(id),
                snapshot: name.to_owned(),
                container: self.container.clone(),
                field_manager: self.field_manager.clone(),
                ..Default::default()
            };
            let send = |channel, request| async move {
                SandboxesClient::new(channel).restore(request).await
            };
            let response = match self.operation_client().await?.write(build_request, send).await {
                // `Error::NotFound` is for a missing pod, and not for a missing snapshot.
                Err(error @ (crate::Error::NotFound(_) | crate::Error::Conflict { .. })) => {
                    return Err(self.pod().await.err().unwrap_or(Error::Api(error)));
                }
                response => response?,
            };
            self.client.observe_revision(response.revision);
            let pod = response.pod.ok_or_else(|| malformed_response("a restore without a pod"))?;
            Ok(self.for_pod(pod))
        })
        .await
    }

    /// Creates `count` copies of the pod that start with its files, and with its memory if it is a VM. Each has a name, uid,
    /// address, host name and token of its own, and no host ports. Either all are created or none. Does not wait for their start.
    pub async fn fork(&self, count: usize) -> Result<Vec<Self>, Error> {
        self.fork_with(count, &ForkOptions::default()).await
    }

    /// Like `fork`, with settings that the copies have from their creation.
    pub async fn fork_with(&self, count: usize, options: &ForkOptions) -> Result<Vec<Self>, Error> {
        Box::pin(async move {
            let build_request = |id| v1::ForkRequest {
                sandbox: Some(self.reference()),
                request_id: Some(id),
                count: u32::try_from(count).unwrap_or(u32::MAX),
                labels: options.labels.clone(),
                annotations: options.annotations.clone(),
                owner_references: options.owners.clone(),
                expiry: options.expiry.clone(),
                idle: options.idle.clone(),
                memory: options.memory,
                queue: self.queue.as_ref().map(|queue| queue.request.clone()),
                field_manager: self.field_manager.clone(),
            };
            let send = |channel, request| async move {
                let client = SandboxesClient::new(channel);
                client.max_decoding_message_size(MESSAGE_BYTES_MAX).fork(request).await
            };
            let response = match self.operation_client().await?.write(build_request, send).await {
                Ok(response) => response,
                Err(error) => return Err(self.explain_snapshot_error(error.into()).await),
            };
            self.client.observe_revision(response.revision);
            let forks: Vec<_> = response.pods.into_iter().map(|pod| self.for_pod(pod)).collect();
            if options.memory && !response.memory {
                for fork in forks {
                    fork.remove(Some(0)).await?;
                }
                return Err(memory_unsupported());
            }
            Ok(forks)
        })
        .await
    }

    pub(super) fn reference(&self) -> v1::SandboxReference {
        v1::SandboxReference {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            uid: self.uid.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
    }

    /// Returns a client with the deadlines of an operation that has several steps.
    pub(super) async fn operation_client(&self) -> Result<Client, Error> {
        // This reports an unreachable cluster within the usual deadline.
        let deadlines = self.client.refresh_revision().await?;
        let timeout = OPERATION_TIMEOUT;
        Ok(self.client.with_deadlines(Deadlines {
            attempt: timeout,
            overall: timeout,
            ..deadlines
        }))
    }

    async fn await_snapshot(
        &self,
        mut snapshot: v1::PodSnapshot,
        no_wait: bool,
    ) -> Result<v1::PodSnapshot, Error> {
        let created = snapshot.metadata.clone().unwrap_or_default();
        let query = Query::all(Kind::PodSnapshot).in_namespace(&*created.namespace);
        let after = Revision(created.resource_version);
        let mut watch = self.client.watch_after(query.named(&*created.name), after);
        let deleted =
            || precondition_error("the snapshot was deleted before it was ready".to_owned());
        loop {
            match Phase::of(&snapshot) {
                Phase::Ready => return Ok(snapshot),
                Phase::Captured if no_wait => return Ok(snapshot),
                Phase::Pending | Phase::Captured => {}
                Phase::Failed | Phase::Lost => break,
            }
            if let Some(status) =
                snapshot.status.as_ref().filter(|status| !status.message.is_empty())
            {
                self.report_progress(Progress::Waiting(&status.message));
            }
            let object = match watch.next().await? {
                Item::Restarted { mut objects, .. } => objects.pop().ok_or_else(deleted)?,
                Item::Event { kind: EventKind::Deleted, .. } => return Err(deleted()),
                Item::Event { object, .. } => object,
                Item::Bookmark(_) | Item::Interrupted(_) => continue,
            };
            snapshot = into_snapshot(object)?;
            if snapshot.metadata.as_ref().is_none_or(|metadata| metadata.uid != created.uid) {
                return Err(deleted());
            }
        }
        // Delete the snapshot to free its name for the next attempt. If that fails, it remains and
        // shows why it failed.
        let key = Key::new(Kind::PodSnapshot, created.namespace, created.name);
        let options =
            DeleteOptions { uid: Some(created.uid.as_str().into()), ..Default::default() };
        let _ = self.client.delete(&key, &options).await;
        Err(precondition_error(snapshot.status.unwrap_or_default().message))
    }
}

/// An older server drops the field, and would lose the processes without saying so.
fn memory_unsupported() -> Error {
    let detail = Detail::new("the server is too old to save the memory: upgrade it");
    crate::Error::Invalid { detail, field: "spec.memory".to_owned() }.into()
}

fn into_snapshot(object: v1::Object) -> Result<v1::PodSnapshot, Error> {
    let snapshot = v1::PodSnapshot::try_from_object(object);
    Ok(snapshot.map_err(|_| malformed_response("an object that is not a snapshot"))?)
}

fn precondition_error(message: String) -> Error {
    crate::Error::Precondition(Detail::new(message)).into()
}
