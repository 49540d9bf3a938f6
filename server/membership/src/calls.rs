//! Routes leader-only RPCs to the leader. Like writes, they take one hop over the peer listener
//! with the caller's own credential. A join has no credential other than the token's secret.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::ServerId,
    key::Key,
    kind::Kind,
    peer::v1::{ForwardedOutcome, ForwardedWrite, forwarded_outcome::Result as Forwarded},
    v1::{CreateJoinTokenRequest, RevocationSpec, RevokeCertificatesRequest},
};
use boss_raft_state::{credentials::Target, rbac::Attributes};
use boss_server_access::{
    auth::{self, Identity},
    error::{Error, status, write},
};
use boss_server_admission::authorize;
use boss_server_registry::writes;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tonic::Code;

use super::{Members, on_behalf_of::Delegation};

/// The non-resource path that a role must allow in order to compare the members' state hashes.
pub const CLUSTER_HASHES_PATH: &str = "/cluster/hashes";

/// How long a request waits for a leader, as for writes.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(2_500);
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The role that every node has.
const NODES_ROLE: &str = "system:node";

/// A leader-only RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderRpc {
    /// Begins to add a server.
    AddServer,
    /// Begins to remove a server.
    RemoveServer,
    /// Begins to replace a server with a new one.
    ReplaceServer,
    /// Cancels the membership change in progress.
    CancelChange,
    /// Hands the leadership to another server.
    TransferLeader,
    /// Creates a token with which servers or nodes join.
    CreateJoinToken,
    /// Revokes a join token.
    RevokeJoinToken,
    /// Compacts the Raft log.
    Compact,
    /// Writes a backup to the bucket.
    Backup,
    /// Compares the servers' states.
    CheckHashes,
    /// Admits a server with a join token.
    Join,
    /// Admits a node with a join token.
    JoinNode,
    /// Renews a certificate.
    RenewNode,
    /// Revokes certificates.
    RevokeCertificates,
    /// Extends the lifetime of a Revocation.
    ExtendRevocation,
    /// Changes the CAs that the cluster trusts.
    SetTrust,
}

impl LeaderRpc {
    const ALL: [(Self, &'static str); 16] = [
        (Self::AddServer, "/boss.v1.Cluster/AddServer"),
        (Self::RemoveServer, "/boss.v1.Cluster/RemoveServer"),
        (Self::ReplaceServer, "/boss.v1.Cluster/ReplaceServer"),
        (Self::CancelChange, "/boss.v1.Cluster/CancelChange"),
        (Self::TransferLeader, "/boss.v1.Cluster/TransferLeader"),
        (Self::CreateJoinToken, "/boss.v1.Cluster/CreateJoinToken"),
        (Self::RevokeJoinToken, "/boss.v1.Cluster/RevokeJoinToken"),
        (Self::Compact, "/boss.v1.Cluster/Compact"),
        (Self::Backup, "/boss.v1.Cluster/Backup"),
        (Self::CheckHashes, "/boss.v1.Cluster/CheckHashes"),
        (Self::Join, "/boss.v1.ServerJoin/Join"),
        (Self::JoinNode, "/boss.v1.NodeJoin/Join"),
        (Self::RenewNode, "/boss.v1.Certificates/Renew"),
        (Self::RevokeCertificates, "/boss.v1.Certificates/Revoke"),
        (Self::ExtendRevocation, "/boss.v1.Tokens/Revoke"),
        (Self::SetTrust, "/boss.v1.Certificates/SetTrust"),
    ];

    /// Returns the object on which the caller needs permission: the Revocation for an individual
    /// revocation, and otherwise the control plane.
    fn object(self, request: &Bytes) -> Key {
        // A malformed request is rejected later.
        let revocation = match self {
            Self::RevokeCertificates => RevokeCertificatesRequest::decode(request.clone())
                .ok()
                .filter(|request| !request.serial.is_empty())
                .map(|request| Target::Certificate(&request.serial).revocation_key()),
            Self::ExtendRevocation => RevocationSpec::decode(request.clone())
                .ok()
                .and_then(|spec| Target::from_spec(&spec).map(Target::revocation_key)),
            _ => None,
        };
        revocation.unwrap_or_else(Key::control_plane)
    }

    /// Returns the permissions that the caller needs. Joins and node renewals need none, because
    /// the join token or the caller's certificate authorizes them.
    fn required_permissions<'a>(self, object: &'a Key, request: &Bytes) -> Vec<Attributes<'a>> {
        let permission = match self {
            Self::Join | Self::JoinNode | Self::RenewNode => return Vec::new(),
            Self::CheckHashes => Attributes::path("get", CLUSTER_HASHES_PATH),
            _ if object.kind == Kind::Revocation => Attributes::for_object("create", object),
            _ => Attributes::for_object("update", object),
        };
        [permission].into_iter().chain(self.escalation_permission(request)).collect()
    }

    /// Returns the additional permission needed because the RPC grants access that the caller may
    /// not have, as when writing a role or binding.
    fn escalation_permission(self, request: &Bytes) -> Option<Attributes<'static>> {
        // A server has every permission, and so, in effect, has a caller who chooses the trusted
        // CAs.
        let escalate_all = Attributes::for_collection("escalate", Kind::ClusterRole, "");
        match self {
            Self::SetTrust => Some(escalate_all),
            // A malformed request is rejected later.
            Self::CreateJoinToken => {
                CreateJoinTokenRequest::decode(request.clone()).ok().map(|request| {
                    match request.node {
                        None => escalate_all,
                        // A node can read the data of every pod that is scheduled to it.
                        Some(_) => Attributes {
                            name: NODES_ROLE,
                            ..Attributes::for_collection("bind", Kind::ClusterRole, "")
                        },
                    }
                })
            }
            _ => None,
        }
    }

    /// Whether the secret in the request is the only authentication.
    fn is_anonymous(self) -> bool {
        matches!(self, Self::Join | Self::JoinNode)
    }

    pub(crate) fn from_method(method: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(_, path)| *path == method).map(|(call, _)| call)
    }

    fn path(self) -> &'static str {
        Self::ALL.into_iter().find(|(call, _)| *call == self).map_or("", |(_, path)| path)
    }
}

/// The result of one attempt to reach the leader. Responses can contain a new secret, so `Debug`
/// exists only in tests.
#[cfg_attr(test, derive(Debug))]
enum Attempt {
    Response(Bytes),
    /// Nothing happened, and the leader must be found again.
    NoLeader,
    /// The outcome is unknown. All of these RPCs are safe to retry.
    Unknown,
}

impl Attempt {
    /// Classifies the result of a local attempt.
    fn from_local(result: Result<Bytes, Error>) -> Result<Self, Error> {
        match result {
            Ok(response) => Ok(Self::Response(response)),
            Err(Error::Write(write::Error::NotLeader)) => Ok(Self::NoLeader),
            Err(Error::Write(write::Error::Unknown { .. })) => Ok(Self::Unknown),
            Err(error) => Err(error),
        }
    }

    /// Classifies the result of a forwarded attempt.
    fn from_forwarded(outcome: ForwardedOutcome) -> Result<Self, Error> {
        match outcome.result {
            Some(Forwarded::Response(response)) => Ok(Self::Response(response)),
            Some(Forwarded::Refusal(refusal)) if status::is_not_leader(&refusal) => {
                Ok(Self::NoLeader)
            }
            // Only an unknown outcome has this code.
            Some(Forwarded::Refusal(refusal))
                if refusal.code == i32::from(Code::DeadlineExceeded) =>
            {
                Ok(Self::Unknown)
            }
            Some(Forwarded::Refusal(refusal)) => Err(write::Error::forwarded(refusal).into()),
            None => Err(Error::Unavailable("the leader's response is empty".to_owned())),
        }
    }
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Error> {
    M::decode(bytes)
        .map_err(|error| Error::invalid("request", format!("cannot be decoded: {error}"), ""))
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl Members {
    /// Executes the RPC on the current leader, retrying across leader changes.
    pub async fn execute_on_leader<R: Message + Default>(
        &self,
        identity: Option<&Arc<Identity>>,
        call: LeaderRpc,
        request: &impl Message,
    ) -> Result<R, Error> {
        let bytes = encode(request);
        let deadline = self.0.clock.monotonic() + LEADER_WAIT_TIMEOUT;
        let mut may_have_happened = false;
        loop {
            let leader = self.0.raft.leadership().borrow().leader;
            let attempt = match leader {
                Some(leader) if leader != self.0.raft.server_id() => {
                    self.forward(leader, identity, call, bytes.clone()).await?
                }
                Some(_) => {
                    Attempt::from_local(self.execute_locally(identity, call, bytes.clone()).await)?
                }
                None => Attempt::NoLeader,
            };
            match attempt {
                Attempt::Response(response) => {
                    return R::decode(response).map_err(|_| {
                        Error::Unavailable("the leader's response cannot be decoded".to_owned())
                    });
                }
                Attempt::NoLeader => {}
                Attempt::Unknown => may_have_happened = true,
            }
            if self.0.clock.monotonic() >= deadline {
                let unknown = write::Error::Unknown { retryable: true };
                let error = if may_have_happened { unknown } else { write::Error::NoLeader };
                return Err(error.into());
            }
            let mut leadership = self.0.raft.leadership();
            leadership.mark_unchanged();
            let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, leadership.changed()).await;
        }
    }

    async fn forward(
        &self,
        leader: ServerId,
        identity: Option<&Arc<Identity>>,
        call: LeaderRpc,
        request: Bytes,
    ) -> Result<Attempt, Error> {
        let Ok(mut client) = self.0.peers.client(leader) else { return Ok(Attempt::NoLeader) };
        let credential = identity.map(|identity| identity.credential.clone());
        let from_server = self.0.raft.server_id().0;
        let message =
            ForwardedWrite { method: call.path().to_owned(), request, credential, from_server };
        match client.cluster(message).await {
            Ok(response) => Attempt::from_forwarded(response.into_inner()),
            Err(status) => {
                tracing::debug!(%leader, %status, "failed to forward to the leader");
                Ok(if writes::is_connect_error(&status) {
                    Attempt::NoLeader
                } else {
                    Attempt::Unknown
                })
            }
        }
    }

    /// Handles an RPC that another server has forwarded. The caller is authenticated and authorized
    /// again.
    pub async fn handle_forwarded(&self, forwarded: ForwardedWrite) -> ForwardedOutcome {
        let result = match self.execute_forwarded(forwarded).await {
            Ok(response) => Forwarded::Response(response),
            Err(error) => Forwarded::Refusal(status::to_refusal(&error)),
        };
        ForwardedOutcome { result: Some(result), warnings: Vec::new() }
    }

    async fn execute_forwarded(&self, forwarded: ForwardedWrite) -> Result<Bytes, Error> {
        let ForwardedWrite { method, request, credential, .. } = forwarded;
        let call = LeaderRpc::from_method(&method).ok_or_else(|| {
            Error::invalid("method", format!("is {method}, which cannot be forwarded"), "")
        })?;
        self.confirm_leadership().await?;
        let identity = if call.is_anonymous() {
            None
        } else {
            Some(self.0.authenticator.authenticate_forwarded(&credential.unwrap_or_default())?)
        };
        self.execute(identity.as_ref(), call, request).await
    }

    /// Executes the RPC on this server. Never forwards it.
    fn execute_locally<'a>(
        &'a self,
        identity: Option<&'a Arc<Identity>>,
        call: LeaderRpc,
        request: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            self.confirm_leadership().await?;
            self.execute(identity, call, request).await
        })
    }

    /// Confirms that this server is the leader and has applied every acknowledged permission, key,
    /// account and token. A leader that was deposed while paused would otherwise reject callers on
    /// stale state.
    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.leading_term()?;
        match tokio::time::timeout(LEADER_WAIT_TIMEOUT, self.0.raft.linearizable_read()).await {
            Ok(Ok(_view)) => self.leading_term().map(drop),
            Ok(Err(_)) | Err(_) => Err(write::Error::NotLeader.into()),
        }
    }

    /// Authorizes and executes the RPC. Leadership must already be confirmed.
    async fn execute(
        &self,
        identity: Option<&Arc<Identity>>,
        call: LeaderRpc,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        match call {
            LeaderRpc::Join => return Ok(encode(&self.join(decode(request)?).await?)),
            LeaderRpc::JoinNode => return Ok(encode(&self.join_node(decode(request)?).await?)),
            _ => {}
        }
        let identity = identity.ok_or(auth::Error::Missing)?;
        let object = call.object(&request);
        let permissions = call.required_permissions(&object, &request);
        for permission in &permissions {
            authorize(&self.0.raft.view(), identity, permission)?;
        }
        let caller = identity.caller();
        let delegation = Delegation { identity, permissions: &permissions, unchanged: &[] };
        Ok(match call {
            LeaderRpc::AddServer => encode(&self.add(&caller, decode(request)?).await?),
            LeaderRpc::RemoveServer => encode(&self.remove(&caller, decode(request)?).await?),
            LeaderRpc::ReplaceServer => encode(&self.replace(&caller, decode(request)?).await?),
            LeaderRpc::CancelChange => encode(&self.cancel(&caller, decode(request)?).await?),
            LeaderRpc::TransferLeader => encode(&self.transfer(decode(request)?).await?),
            LeaderRpc::CreateJoinToken => {
                encode(&self.create_token(delegation, decode(request)?).await?)
            }
            LeaderRpc::RevokeJoinToken => {
                encode(&self.revoke_token(&caller, decode(request)?).await?)
            }
            LeaderRpc::Compact => encode(&self.compact(&caller, decode(request)?).await?),
            LeaderRpc::Backup => encode(&self.back_up().await?),
            LeaderRpc::CheckHashes => encode(&self.check_hashes().await?),
            LeaderRpc::RenewNode => encode(&self.renew_node(identity, decode(request)?).await?),
            LeaderRpc::RevokeCertificates => {
                encode(&self.revoke_certificates(delegation, &decode(request)?).await?)
            }
            LeaderRpc::ExtendRevocation => {
                encode(&self.extend_revocation(delegation, decode(request)?).await?)
            }
            LeaderRpc::SetTrust => encode(&self.set_trust(delegation, decode(request)?).await?),
            LeaderRpc::Join | LeaderRpc::JoinNode => {
                return Err(Error::Unimplemented(
                    "join requests have no caller identity".to_owned(),
                ));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use boss_server_access::error::{status::to_refusal, write};

    use super::*;

    fn attempts_for(error: impl Fn() -> Error) -> [Result<Attempt, Error>; 2] {
        let refusal = Some(Forwarded::Refusal(to_refusal(&error())));
        let outcome = ForwardedOutcome { result: refusal, warnings: Vec::new() };
        [Attempt::from_local(Err(error())), Attempt::from_forwarded(outcome)]
    }

    #[test]
    fn an_rpc_whose_leader_is_deposed_midway_is_retried() {
        for attempt in attempts_for(|| write::Error::Unknown { retryable: false }.into()) {
            assert!(matches!(attempt, Ok(Attempt::Unknown)), "{attempt:?}");
        }
        for attempt in attempts_for(|| write::Error::NotLeader.into()) {
            assert!(matches!(attempt, Ok(Attempt::NoLeader)), "{attempt:?}");
        }
        for attempt in attempts_for(|| Error::Precondition("the quorum would be lost".to_owned())) {
            assert!(
                attempt.as_ref().is_err_and(|error| error.to_string().contains("the quorum")),
                "{attempt:?}"
            );
        }
    }
}
