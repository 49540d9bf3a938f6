//! Code shared by the command and file RPCs: a stream of frames through the node's tunnel, and the
//! mapping of its failures to statuses. Performs no authorization.

use boss_client::tunnel::{Refusal, Socket as PodConnection};
use boss_proto::{
    commands::{
        COMMAND_EXISTS, COMMAND_FINISHED, COMMAND_NOT_FOUND, DIRECTORY_NOT_EMPTY, FILE_ERROR,
        FILE_EXISTS, FILE_NOT_FOUND, FILE_PERMISSION_DENIED, INPUT_CLOSED, INPUT_FULL,
        IS_A_DIRECTORY, NO_SPACE, NOT_A_DIRECTORY, NOT_RUNNING, SANDBOX_ERROR, TOO_MANY_COMMANDS,
    },
    key::Key,
    kind::Kind,
    v1::{ContainerRef, SandboxFailure},
};
use boss_server_access::error::{Error, status};
use bytes::Bytes;
use tonic::{Code, Status};

use super::{AuthorizedPod, PodsService};
use crate::tunnels::{DialError, OpenPath};

/// The error reasons accepted from a node. A guest is untrusted and must not be able to imitate the
/// server's own errors.
const REASONS: [(&str, Code); 15] = [
    (COMMAND_NOT_FOUND, Code::NotFound),
    (COMMAND_EXISTS, Code::AlreadyExists),
    (COMMAND_FINISHED, Code::FailedPrecondition),
    (TOO_MANY_COMMANDS, Code::ResourceExhausted),
    (INPUT_CLOSED, Code::FailedPrecondition),
    (INPUT_FULL, Code::ResourceExhausted),
    (NOT_RUNNING, Code::FailedPrecondition),
    (FILE_NOT_FOUND, Code::NotFound),
    (FILE_EXISTS, Code::AlreadyExists),
    (IS_A_DIRECTORY, Code::FailedPrecondition),
    (NOT_A_DIRECTORY, Code::FailedPrecondition),
    (DIRECTORY_NOT_EMPTY, Code::FailedPrecondition),
    (FILE_PERMISSION_DENIED, Code::FailedPrecondition),
    (NO_SPACE, Code::ResourceExhausted),
    (FILE_ERROR, Code::FailedPrecondition),
];

impl PodsService {
    /// Opens `/KIND/UID` on the pod's node. `head` may be delivered twice.
    pub(super) async fn call_node(
        &self,
        authorized: &AuthorizedPod,
        kind: &str,
        head: Bytes,
    ) -> Result<PodConnection, Status> {
        let holder = authorized.holder.clone();
        let open = OpenPath {
            path: format!("/{kind}/{}", holder.pod_uid),
            caller: holder.caller_uid,
            namespace: holder.namespace,
            pod_uid: holder.pod_uid,
            node: authorized.node.clone(),
            head,
        };
        self.sessions.open_path(&open).await.map_err(|error| {
            let node = &authorized.node;
            let error = match error {
                DialError::Unreachable(status) => {
                    return status::with_pod_hint(status, &authorized.pod);
                }
                DialError::Limit(_) | DialError::Refused(Refusal::TooMany) => {
                    Error::TooManyConnections(error.to_string())
                }
                DialError::Unsupported(_) | DialError::Refused(Refusal::Failed(_)) => {
                    let message =
                        format!("the agent of node {node} is too old for {kind}; upgrade it");
                    Error::Precondition(message)
                }
                DialError::Refused(_) => Error::Unavailable(format!("node {node}: {error}")),
            };
            error.into()
        })
    }
}

pub(super) fn pod_of(target: &ContainerRef) -> Key {
    Key::new(Kind::Pod, &*target.namespace, &*target.name)
}

pub(super) fn failure_to_status(SandboxFailure { reason, message }: SandboxFailure) -> Status {
    let known = REASONS.into_iter().find(|(known, _)| *known == reason);
    let (reason, code) = known.unwrap_or((SANDBOX_ERROR, Code::FailedPrecondition));
    Error::InSandbox { code, reason, message }.into()
}

/// Converts the failure to read a response from the node.
pub(super) fn interrupted(_cause: std::io::Error) -> Status {
    Error::Unavailable("the connection to the sandbox was interrupted".to_owned()).into()
}
