//! The calls that only the leader can do, wherever they came in: one hop over the peer listener with the caller's own
//! credential, as writes go. A join brings no credential but the token's secret.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::ServerId,
    key::Key,
    kind::Kind,
    peer::v1::{ForwardedOutcome, ForwardedWrite, forwarded_outcome::Result as Forwarded},
    v1::{CreateJoinTokenRequest, RevocationSpec, RevokeCertificatesRequest},
};
use boss_raft::state::{credentials::Target, rbac::Attributes};
use bytes::Bytes;
use prost::Message;
use tonic::Code;

use super::{Members, on_behalf_of::Order};
use crate::{
    admission::authorize,
    auth::Identity,
    error::{Error, status},
    writes,
};

/// The path that a role must allow for comparing the members' states.
pub const CLUSTER_HASHES_PATH: &str = "/cluster/hashes";

/// A call that finds no leader waits for one this long, as writes do.
const LEADER_WAIT: Duration = Duration::from_millis(2_500);
const LEADER_RETRY: Duration = Duration::from_millis(50);

/// The role that every node has.
const NODES_ROLE: &str = "system:node";

/// What the leader can be asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    AddServer,
    RemoveServer,
    ReplaceServer,
    CancelChange,
    TransferLeader,
    CreateJoinToken,
    RevokeJoinToken,
    Compact,
    CheckHashes,
    Join,
    JoinNode,
    RenewNode,
    RevokeCertificates,
    RevokeMore,
    SetTrust,
}

impl Call {
    const ALL: [(Self, &'static str); 15] = [
        (Self::AddServer, "/boss.v1.Cluster/AddServer"),
        (Self::RemoveServer, "/boss.v1.Cluster/RemoveServer"),
        (Self::ReplaceServer, "/boss.v1.Cluster/ReplaceServer"),
        (Self::CancelChange, "/boss.v1.Cluster/CancelChange"),
        (Self::TransferLeader, "/boss.v1.Cluster/TransferLeader"),
        (Self::CreateJoinToken, "/boss.v1.Cluster/CreateJoinToken"),
        (Self::RevokeJoinToken, "/boss.v1.Cluster/RevokeJoinToken"),
        (Self::Compact, "/boss.v1.Cluster/Compact"),
        (Self::CheckHashes, "/boss.v1.Cluster/CheckHashes"),
        (Self::Join, "/boss.v1.ServerJoin/Join"),
        (Self::JoinNode, "/boss.v1.NodeJoin/Join"),
        (Self::RenewNode, "/boss.v1.Certificates/Renew"),
        (Self::RevokeCertificates, "/boss.v1.Certificates/Revoke"),
        (Self::RevokeMore, "/boss.v1.Tokens/Revoke"),
        (Self::SetTrust, "/boss.v1.Certificates/SetTrust"),
    ];

    /// What the caller needs a right to: the control plane; for whatever is revoked by itself its revocation.
    fn object(self, request: &Bytes) -> Key {
        // What cannot be read is refused a moment later.
        let revocation = match self {
            Self::RevokeCertificates => RevokeCertificatesRequest::decode(request.clone())
                .ok()
                .filter(|asked| !asked.serial.is_empty())
                .map(|asked| Target::Certificate(&asked.serial).revocation_key()),
            Self::RevokeMore => RevocationSpec::decode(request.clone())
                .ok()
                .and_then(|wanted| Target::of(&wanted).map(Target::revocation_key)),
            _ => None,
        };
        revocation.unwrap_or_else(Key::control_plane)
    }

    /// What the caller needs; nothing when the message itself or the caller's certificate is all that counts.
    fn rights<'a>(self, object: &'a Key, request: &Bytes) -> Vec<Attributes<'a>> {
        let right = match self {
            Self::Join | Self::JoinNode | Self::RenewNode => return Vec::new(),
            Self::CheckHashes => Attributes::path("get", CLUSTER_HASHES_PATH),
            _ if object.kind == Kind::Revocation => Attributes::on("create", object),
            _ => Attributes::on("update", object),
        };
        [right].into_iter().chain(self.right_to_give(request)).collect()
    }

    /// What it takes beside that, since it gives somebody rights that its caller may not have: as for whoever writes a role or
    /// a binding.
    fn right_to_give(self, request: &Bytes) -> Option<Attributes<'static>> {
        // Whoever is a server may do everything, and so may who says which authority is believed.
        let everything = Attributes::over("escalate", Kind::ClusterRole, "");
        match self {
            Self::SetTrust => Some(everything),
            // What cannot be read is refused a moment later.
            Self::CreateJoinToken => {
                CreateJoinTokenRequest::decode(request.clone()).ok().map(|wanted| {
                    match wanted.node {
                        None => everything,
                        // A node reads what the pods are given that it draws to itself.
                        Some(_) => Attributes {
                            name: NODES_ROLE,
                            ..Attributes::over("bind", Kind::ClusterRole, "")
                        },
                    }
                })
            }
            _ => None,
        }
    }

    /// Whether the secret in the message is all the proof there is.
    fn is_anonymous(self) -> bool {
        matches!(self, Self::Join | Self::JoinNode)
    }

    pub(crate) fn of(method: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(_, path)| *path == method).map(|(call, _)| call)
    }

    fn path(self) -> &'static str {
        Self::ALL.into_iter().find(|(call, _)| *call == self).map_or("", |(_, path)| path)
    }
}

/// What came of asking a leader once. Answers can hold a new secret, so no log shows it.
#[cfg_attr(test, derive(Debug))]
enum Attempt {
    Answered(Bytes),
    /// Nothing happened: another leader must be found.
    NoLeader,
    /// It may have happened. Sent again, each of these calls finds what it did, or does no more than that.
    Lost,
}

impl Attempt {
    /// On this server.
    fn here(result: Result<Bytes, Error>) -> Result<Self, Error> {
        match result {
            Ok(answer) => Ok(Self::Answered(answer)),
            Err(Error::Write(writes::Error::NotLeader)) => Ok(Self::NoLeader),
            Err(Error::Write(writes::Error::Unknown { .. })) => Ok(Self::Lost),
            Err(error) => Err(error),
        }
    }

    /// On another one.
    fn there(outcome: ForwardedOutcome) -> Result<Self, Error> {
        match outcome.result {
            Some(Forwarded::Response(answer)) => Ok(Self::Answered(answer)),
            Some(Forwarded::Refusal(refusal)) if status::says_not_leader(&refusal) => {
                Ok(Self::NoLeader)
            }
            // Nothing else has this code.
            Some(Forwarded::Refusal(refusal))
                if refusal.code == i32::from(Code::DeadlineExceeded) =>
            {
                Ok(Self::Lost)
            }
            Some(Forwarded::Refusal(refusal)) => Err(writes::Error::forwarded(refusal).into()),
            None => Err(Error::Unavailable("the leader's answer is empty".to_owned())),
        }
    }
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Error> {
    M::decode(bytes)
        .map_err(|error| Error::invalid("request", format!("cannot be read: {error}"), ""))
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl Members {
    /// Has the leader do it, whoever that is.
    pub(crate) async fn at_leader<R: Message + Default>(
        &self,
        identity: Option<&Arc<Identity>>,
        call: Call,
        request: &impl Message,
    ) -> Result<R, Error> {
        let bytes = encode(request);
        let give_up_at = self.0.clock.monotonic() + LEADER_WAIT;
        let mut may_have_happened = false;
        loop {
            let leader = self.0.raft.leadership().borrow().leader;
            let attempt = match leader {
                Some(leader) if leader != self.0.raft.server_id() => {
                    self.forward(leader, identity, call, bytes.clone()).await?
                }
                Some(_) => Attempt::here(self.run(identity, call, bytes.clone()).await)?,
                None => Attempt::NoLeader,
            };
            match attempt {
                Attempt::Answered(answer) => {
                    return R::decode(answer).map_err(|_| {
                        Error::Unavailable("the leader's answer cannot be read".to_owned())
                    });
                }
                Attempt::NoLeader => {}
                Attempt::Lost => may_have_happened = true,
            }
            if self.0.clock.monotonic() >= give_up_at {
                let unknown = writes::Error::Unknown { retryable: true };
                let error = if may_have_happened { unknown } else { writes::Error::NoLeader };
                return Err(error.into());
            }
            let mut leadership = self.0.raft.leadership();
            leadership.mark_unchanged();
            let _ = tokio::time::timeout(LEADER_RETRY, leadership.changed()).await;
        }
    }

    async fn forward(
        &self,
        leader: ServerId,
        identity: Option<&Arc<Identity>>,
        call: Call,
        request: Bytes,
    ) -> Result<Attempt, Error> {
        let Ok(mut client) = self.0.peers.client(leader) else { return Ok(Attempt::NoLeader) };
        let credential = identity.map(|identity| identity.credential.clone());
        let from_server = self.0.raft.server_id().0;
        let message =
            ForwardedWrite { method: call.path().to_owned(), request, credential, from_server };
        match client.cluster(message).await {
            Ok(answer) => Attempt::there(answer.into_inner()),
            Err(status) => {
                tracing::debug!(%leader, %status, "the leader cannot be asked");
                Ok(if writes::never_arrived(&status) { Attempt::NoLeader } else { Attempt::Lost })
            }
        }
    }

    /// What another server passed on: the caller is authenticated again, and asked for the right.
    pub(crate) async fn handle_forwarded(&self, forwarded: ForwardedWrite) -> ForwardedOutcome {
        let result = match self.do_forwarded(forwarded).await {
            Ok(answer) => Forwarded::Response(answer),
            Err(error) => Forwarded::Refusal(status::to_refusal(&error)),
        };
        ForwardedOutcome { result: Some(result), warnings: Vec::new() }
    }

    async fn do_forwarded(&self, forwarded: ForwardedWrite) -> Result<Bytes, Error> {
        let ForwardedWrite { method, request, credential, .. } = forwarded;
        let call = Call::of(&method).ok_or_else(|| {
            Error::invalid("method", format!("is {method}, which is not passed on"), "")
        })?;
        self.confirm_lead().await?;
        let identity = match call.is_anonymous() {
            true => None,
            false => {
                Some(self.0.authenticator.authenticate_forwarded(&credential.unwrap_or_default())?)
            }
        };
        self.carry_out(identity.as_ref(), call, request).await
    }

    /// The leader's own part. Never passes on.
    async fn run(
        &self,
        identity: Option<&Arc<Identity>>,
        call: Call,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        self.confirm_lead().await?;
        self.carry_out(identity, call, request).await
    }

    /// Makes sure that this server leads, and knows every right, key, account and token that was acknowledged before. One that
    /// was deposed while it slept does not: by the state of yesterday it would refuse callers who got their right meanwhile.
    async fn confirm_lead(&self) -> Result<(), Error> {
        self.leading_term()?;
        match tokio::time::timeout(LEADER_WAIT, self.0.raft.linearizable()).await {
            Ok(Ok(_view)) => self.leading_term().map(drop),
            Ok(Err(_)) | Err(_) => Err(writes::Error::NotLeader.into()),
        }
    }

    /// What the call asks for, by a leader whose lead is confirmed.
    async fn carry_out(
        &self,
        identity: Option<&Arc<Identity>>,
        call: Call,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        match call {
            Call::Join => return Ok(encode(&self.join(decode(request)?).await?)),
            Call::JoinNode => return Ok(encode(&self.join_node(decode(request)?).await?)),
            _ => {}
        }
        let identity = identity.ok_or(crate::auth::Error::Missing)?;
        let object = call.object(&request);
        let rights = call.rights(&object, &request);
        for right in &rights {
            authorize(&self.0.raft.view(), identity, right)?;
        }
        let caller = identity.caller();
        let order = Order { identity, rights: &rights, unchanged: &[] };
        Ok(match call {
            Call::AddServer => encode(&self.add(&caller, decode(request)?).await?),
            Call::RemoveServer => encode(&self.remove(&caller, decode(request)?).await?),
            Call::ReplaceServer => encode(&self.replace(&caller, decode(request)?).await?),
            Call::CancelChange => encode(&self.cancel(&caller, decode(request)?).await?),
            Call::TransferLeader => encode(&self.transfer(decode(request)?).await?),
            Call::CreateJoinToken => encode(&self.create_token(order, decode(request)?).await?),
            Call::RevokeJoinToken => encode(&self.revoke_token(&caller, decode(request)?).await?),
            Call::Compact => encode(&self.compact(&caller, decode(request)?).await?),
            Call::CheckHashes => encode(&self.check_hashes().await?),
            Call::RenewNode => encode(&self.renew_node(identity, decode(request)?).await?),
            Call::RevokeCertificates => {
                encode(&self.revoke_certificates(order, &decode(request)?).await?)
            }
            Call::RevokeMore => encode(&self.revoke_more(order, decode(request)?).await?),
            Call::SetTrust => encode(&self.set_trust(order, decode(request)?).await?),
            Call::Join | Call::JoinNode => {
                return Err(Error::Unimplemented("joining has no identity".to_owned()));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(error: impl Fn() -> Error) -> [Result<Attempt, Error>; 2] {
        let refusal = Some(Forwarded::Refusal(status::to_refusal(&error())));
        let outcome = ForwardedOutcome { result: refusal, warnings: Vec::new() };
        [Attempt::here(Err(error())), Attempt::there(outcome)]
    }

    #[test]
    fn an_order_whose_leader_is_deposed_in_the_middle_of_it_is_sent_again() {
        for told in of(|| writes::Error::Unknown { retryable: false }.into()) {
            assert!(matches!(told, Ok(Attempt::Lost)), "{told:?}");
        }
        for told in of(|| writes::Error::NotLeader.into()) {
            assert!(matches!(told, Ok(Attempt::NoLeader)), "{told:?}");
        }
        for told in of(|| Error::Precondition("the quorum would be lost".to_owned())) {
            assert!(
                told.as_ref().is_err_and(|refused| refused.to_string().contains("the quorum")),
                "{told:?}"
            );
        }
    }
}
