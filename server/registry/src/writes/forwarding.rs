//! Both ends of the single hop to the leader. The caller's own credential is forwarded, never the
//! identity that the forwarding server derived from it.

use std::{sync::Arc, time::Duration};

use boss_base::{cached, failpoints, metric_definitions::server as metric};
use boss_proto::{
    ids::ServerId,
    peer::v1::{
        Credential, ForwardedOutcome, ForwardedWrite, forwarded_outcome::Result as Forwarded,
    },
};
use boss_raft::Leadership;
use boss_raft_state::ApplyVersion;
use boss_server_access::{
    auth::Identity,
    error::{status, write::Error},
    flow_control::Purpose,
};
use boss_server_admission::{Write, upgrade::check_before_forwarding, webhooks::are_configured};
use bytes::Bytes;

use super::{
    Attempt, IncomingWrite, Reply, ReplyWithWarnings, Writes,
    forward_stream::{ForwardError, Outgoing},
    forwarded,
};

/// A leader that is silent for this long is down or partitioned. The write's outcome is then
/// unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

impl Writes {
    /// Forwards the write to `leader`.
    pub(super) async fn forward(
        &self,
        leader: ServerId,
        identity: &Identity,
        write: &IncomingWrite,
    ) -> Result<Attempt, Error> {
        if let Some(version) = self.legacy_apply_version() {
            check_before_forwarding(version, identity, &write.to_write()?)?;
        }
        let (method, request) = write.encode();
        let mut span = boss_trace::Span::start("forward");
        span.set_number("boss.leader.id", leader.0);
        let credential = identity.credential.clone();
        let outgoing = Outgoing { method, request, credential, trace: span.context() };
        let timeout = self.response_timeout(write);
        cached!(counter metric::WRITES_FORWARDED).increment(1);
        failpoints::reach("forward.sending");
        let result = tokio::select! {
            result = tokio::time::timeout(timeout, self.0.forward_streams.send(leader, outgoing)) => result,
            () = self.until_deposed(leader), if write.is_repeatable() => return Ok(Attempt::Unknown),
        };
        failpoints::reach("forward.answered");
        match result {
            Ok(Ok(outcome)) => read_outcome(method, outcome),
            Ok(Err(ForwardError::NotRead(problem))) => {
                tracing::debug!(%leader, problem, "the leader cannot be reached");
                Ok(Attempt::NoLeader)
            }
            // Boxed, because this path is rare and would enlarge the future of every forwarded
            // write.
            Ok(Err(ForwardError::Unimplemented)) => {
                self.forward_unary(leader, identity, write).await
            }
            Ok(Err(ForwardError::Unknown(problem))) => unknown_outcome(leader, write, &problem),
            Err(_) => unknown_outcome(leader, write, "the response timed out"),
        }
    }

    /// Allows for the time that the leader may wait for webhooks without responding.
    fn response_timeout(&self, write: &IncomingWrite) -> Duration {
        let may_wait = !write.is_repeatable() || matches!(write, IncomingWrite::Forks(_));
        if may_wait && are_configured(&self.0.raft.view()) {
            return RESPONSE_TIMEOUT + crate::webhooks::WAIT_MAX;
        }
        RESPONSE_TIMEOUT
    }

    /// Returns the cluster's apply version while some of its servers may be older builds.
    pub(super) fn legacy_apply_version(&self) -> Option<ApplyVersion> {
        let version = self.0.raft.view().apply_version();
        (version < ApplyVersion::WITH_ALL_FIELDS).then_some(version)
    }

    /// Forwards the write in its own RPC, for a leader of an older build.
    async fn forward_unary(
        &self,
        leader: ServerId,
        identity: &Identity,
        write: &IncomingWrite,
    ) -> Result<Attempt, Error> {
        let Ok(mut client) = self.0.peers.client(leader) else { return Ok(Attempt::NoLeader) };
        let (method, request) = write.encode();
        let mut message = tonic::Request::new(ForwardedWrite {
            method: method.to_owned(),
            request,
            credential: Some(identity.credential.clone()),
            from_server: self.0.id.0,
        });
        message.set_timeout(RESPONSE_TIMEOUT);
        let result = tokio::select! {
            result = client.write(message) => result,
            () = self.until_deposed(leader), if write.is_repeatable() => return Ok(Attempt::Unknown),
        };
        match result {
            Ok(response) => read_outcome(method, response.into_inner()),
            Err(status) if is_connect_error(&status) => Ok(Attempt::NoLeader),
            Err(status) => unknown_outcome(leader, write, status.message()),
        }
    }

    /// Resolves when another server becomes the leader, after which the old leader's response may
    /// never come.
    async fn until_deposed(&self, leader: ServerId) {
        let mut leadership = self.0.raft.leadership();
        let has_other_leader =
            |leadership: &Leadership| leadership.leader.is_some_and(|current| current != leader);
        if leadership.wait_for(has_other_leader).await.is_err() {
            // The server is stopping and will cancel this request.
            std::future::pending::<()>().await;
        }
    }

    /// Handles one forwarded write on the leader: authenticates it again and admits it. Never
    /// forwards it further.
    pub async fn handle_forwarded(&self, forwarded: ForwardedWrite) -> ForwardedOutcome {
        let ForwardedWrite { method, request, credential, .. } = forwarded;
        let result = match self.authenticate_caller(&credential.unwrap_or_default()) {
            Ok(identity) => self.execute_authenticated(&identity, &method, request).await,
            Err(error) => Err(error),
        };
        forwarded::encode_outcome(result)
    }

    /// Authenticates the caller of a forwarded write. Only a leader that has applied everything
    /// that its predecessors acknowledged knows all keys and accounts.
    pub(super) fn authenticate_caller(
        &self,
        credential: &Credential,
    ) -> Result<Arc<Identity>, Error> {
        if self.leader() != Some(self.0.id) {
            return Err(Error::NotLeader);
        }
        Ok(self.0.authenticator.authenticate_forwarded(credential)?)
    }

    /// Executes one forwarded write whose credential has been verified here.
    pub(super) async fn execute_authenticated(
        &self,
        identity: &Identity,
        method: &str,
        request: Bytes,
    ) -> Result<ReplyWithWarnings, Error> {
        let write = IncomingWrite::decode(method, request)?;
        if self.leader() != Some(self.0.id) {
            return Err(Error::NotLeader);
        }
        let purpose = match write {
            IncomingWrite::Decoded(Write::Delete(_) | Write::DeleteCollection(_)) => {
                Purpose::Delete
            }
            _ => Purpose::Other,
        };
        let _permit = self.0.flow_control.writes.acquire(identity, purpose).await?;
        match self.admit_and_propose(identity, &write).await? {
            Attempt::Done(response) => Ok(*response),
            Attempt::NoLeader | Attempt::Unknown => Err(Error::NotLeader),
        }
    }
}

/// Handles a write with an unknown outcome. It can be retried only if it has a request id.
fn unknown_outcome(
    leader: ServerId,
    write: &IncomingWrite,
    problem: &str,
) -> Result<Attempt, Error> {
    if write.is_repeatable() {
        tracing::debug!(%leader, problem, "a forwarded write was lost; retrying");
        return Ok(Attempt::Unknown);
    }
    tracing::info!(%leader, problem, "a forwarded write was lost");
    Err(Error::Unknown { retryable: false })
}

fn read_outcome(method: &str, outcome: ForwardedOutcome) -> Result<Attempt, Error> {
    match outcome.result {
        Some(Forwarded::Response(encoded)) => {
            let reply = Reply::decode(method, encoded)?;
            Ok(Attempt::done(ReplyWithWarnings { reply, warnings: outcome.warnings }))
        }
        Some(Forwarded::Refusal(refusal)) if status::is_not_leader(&refusal) => {
            Ok(Attempt::NoLeader)
        }
        Some(Forwarded::Refusal(refusal)) => Err(Error::forwarded(refusal)),
        None => Err(Error::BadMessage("the leader's response is empty".to_owned())),
    }
}

/// Whether the connection failed before the request could have been sent.
pub fn is_connect_error(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<boss_base::tls::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use boss_base::jwt;
    use boss_raft_state::credentials::InvalidCredential;
    use boss_server_access::{
        auth::{self, Method},
        error::status::to_refusal,
    };
    use tonic::Code;

    use super::*;

    /// Returns the code that a caller gets when the leader rejects its credential, and whether that
    /// is retryable.
    fn caller_error(problem: auth::Error) -> (Code, bool) {
        let outcome = forwarded::encode_outcome(Err(problem.into()));
        let Err(error) = read_outcome("/boss.v1.Registry/Create", outcome) else {
            panic!("the write must be rejected")
        };
        let refusal = to_refusal(&error.into());
        (Code::from_i32(refusal.code), refusal.info.unwrap().retryable)
    }

    #[test]
    fn a_credential_rejected_only_by_the_leaders_clock_is_retryable() {
        let early = jwt::TokenError::NotYetValid;
        let late = jwt::TokenError::Expired;
        for clock_error in [
            auth::Error::Token(early),
            auth::Error::Token(late),
            auth::Error::Expired(Method::Certificate),
        ] {
            assert_eq!(
                caller_error(clock_error.clone()),
                (Code::Unavailable, true),
                "{clock_error:?}"
            );
        }
        for permanent_error in [
            auth::Error::Revoked(InvalidCredential::Token),
            auth::Error::Token(jwt::TokenError::UnknownKey),
        ] {
            assert_eq!(
                caller_error(permanent_error.clone()),
                (Code::Unauthenticated, false),
                "{permanent_error:?}"
            );
        }
    }
}
