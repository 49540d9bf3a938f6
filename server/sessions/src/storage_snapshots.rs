//! StorageSnapshot RPCs to agents through their tunnels.

use std::sync::Arc;

use boss_client::tunnel::{Frames, Refusal, Socket as PodConnection, frame_message};
use boss_proto::{
    ids::NodeName,
    storage_snapshots::{MESSAGE_BYTES_MAX, TUNNEL_PATH},
    v1::{StorageAnswer, StorageCall, StorageKey, storage_call::Body},
};
use ring::hmac;
use tokio::io::{ReadHalf, WriteHalf};

use super::{
    Sessions,
    snapshots::CallError,
    tunnels::{DialError, OpenPath},
};

/// The pseudo-namespace and caller whose connection budget the calls use.
const BUDGET: &str = "/storage";

/// The reason why an operation on a snapshot failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StorageError {
    /// The reason for the snapshot's status.
    pub reason: String,
    /// The explanation for users.
    pub message: String,
    /// Whether the operation is repeated.
    pub is_transient: bool,
}

impl StorageError {
    /// The reason for a node that did not respond.
    pub const UNREACHABLE: &str = "NodeUnreachable";

    /// Creates an error after which the operation is not repeated.
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into(), is_transient: false }
    }

    /// Creates an error after which the operation is repeated.
    pub fn transient(reason: &str, message: impl Into<String>) -> Self {
        Self { is_transient: true, ..Self::new(reason, message) }
    }

    /// Creates the transient error for a node that did not respond.
    pub fn unreachable(node: &str, cause: impl std::fmt::Display) -> Self {
        let message = format!("cannot reach node {node}: {cause}; check its agent, and try again");
        Self::transient(Self::UNREACHABLE, message)
    }
}

impl From<CallError> for StorageError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(message) => Self::transient("SourceUnavailable", message),
            CallError::Failed(message) => Self::new("CaptureFailed", message),
        }
    }
}

impl From<boss_bucket::Error> for StorageError {
    fn from(error: boss_bucket::Error) -> Self {
        Self::new(error.reason(), error.to_string())
    }
}

/// A call in progress. Dropping it cancels the agent's work.
pub struct StorageStream {
    node: String,
    responses: Frames<ReadHalf<PodConnection>>,
    /// Sends data to the agent.
    pub input: WriteHalf<PodConnection>,
}

impl StorageStream {
    /// Waits for the agent's next response. Cancel-safe.
    pub async fn next(&mut self) -> Result<StorageAnswer, StorageError> {
        let node = &self.node;
        let response = self.responses.next::<StorageAnswer>().await;
        let response = response.map_err(|error| StorageError::unreachable(node, error))?;
        if response.reason.is_empty() {
            Ok(response)
        } else {
            Err(StorageError::new(&response.reason, format!("node {node}: {}", response.message)))
        }
    }
}

impl Sessions {
    /// Starts a call to an agent.
    pub async fn open_storage_call(
        self: &Arc<Self>,
        node: &str,
        snapshot_uid: &str,
        body: Body,
    ) -> Result<StorageStream, StorageError> {
        let call = StorageCall { snapshot_uid: snapshot_uid.to_owned(), body: Some(body) };
        let open = OpenPath {
            caller: BUDGET.to_owned(),
            namespace: BUDGET.to_owned(),
            pod_uid: format!("{BUDGET}/{node}"),
            node: NodeName::new(node),
            path: TUNNEL_PATH.to_owned(),
            head: frame_message(&call),
        };
        let connection = self.open_path(&open).await.map_err(|error| match error {
            DialError::Unsupported(_) | DialError::Refused(Refusal::Failed(_)) => {
                let message = format!(
                    "the agent of node {node} does not support StorageSnapshots: upgrade it"
                );
                StorageError::new("AgentTooOld", message)
            }
            error => StorageError::unreachable(node, error),
        })?;
        let (reader, input) = tokio::io::split(connection);
        let responses = Frames::new(reader, MESSAGE_BYTES_MAX);
        Ok(StorageStream { node: node.to_owned(), responses, input })
    }

    /// Makes a call that has one response.
    pub async fn storage_call(
        self: &Arc<Self>,
        node: &str,
        snapshot_uid: &str,
        body: Body,
    ) -> Result<StorageAnswer, StorageError> {
        self.open_storage_call(node, snapshot_uid, body).await?.next().await
    }
}

/// Derives the key that agents get from a namespace's data key, which protects other data too.
pub fn storage_key(data_key: &[u8]) -> StorageKey {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, data_key), b"boss storage snapshots");
    StorageKey { secret: tag.as_ref().to_vec().into() }
}
