//! The one hop to the leader, from both ends. The caller's own credential travels, never what the forwarding server
//! concluded from it.

use std::{sync::Arc, time::Duration};

use boss_base::{cached, failpoints};
use boss_proto::{
    ids::ServerId,
    peer::v1::{
        Credential, ForwardedOutcome, ForwardedWrite, forwarded_outcome::Result as Forwarded,
    },
};
use boss_raft::{ApplyVersion, Leadership};
use bytes::Bytes;

use super::{
    Answer, Attempt, Error, Reply, Sent, Writes,
    forward_stream::{Lost, Outgoing},
    forwarded,
};
use crate::{
    admission::{Write, upgrade::check_before_passing_on},
    auth::Identity,
    error::status,
    flow_control::Purpose,
    metric_definitions as metric,
};

/// A leader that says nothing for so long is gone or cut off; whether it did the write is then unknown.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Writes {
    /// Passes the write on to `leader`.
    pub(super) async fn forward(
        &self,
        leader: ServerId,
        identity: &Identity,
        write: &Sent,
    ) -> Result<Attempt, Error> {
        if let Some(version) = self.older_rules() {
            check_before_passing_on(version, identity, &write.read()?)?;
        }
        let (method, request) = write.encode();
        let outgoing = Outgoing { method, request, credential: identity.credential.clone() };
        cached!(counter metric::WRITES_FORWARDED).increment(1);
        failpoints::reach("forward.sending");
        let answer = tokio::select! {
            answer = tokio::time::timeout(ANSWER_TIMEOUT, self.0.forward_streams.send(leader, outgoing)) => answer,
            () = self.deposed(leader), if write.is_repeatable() => return Ok(Attempt::Lost),
        };
        failpoints::reach("forward.answered");
        match answer {
            Ok(Ok(outcome)) => read_outcome(method, outcome),
            Ok(Err(Lost::NotRead(problem))) => {
                tracing::debug!(%leader, problem, "the leader cannot be reached");
                Ok(Attempt::NoLeader)
            }
            // In a box: it is rare, and every write that is forwarded would have room for it.
            Ok(Err(Lost::Unimplemented)) => {
                Box::pin(self.forward_alone(leader, identity, write)).await
            }
            Ok(Err(Lost::Unknown(problem))) => lost(leader, write, &problem),
            Err(_) => lost(leader, write, "no answer in time"),
        }
    }

    /// The rules of the cluster while some of its servers may be of an older build.
    pub(super) fn older_rules(&self) -> Option<ApplyVersion> {
        let version = self.0.raft.view().apply_version();
        (version < ApplyVersion::WITH_ALL_FIELDS).then_some(version)
    }

    /// In a call of its own, to a leader of an older build.
    async fn forward_alone(
        &self,
        leader: ServerId,
        identity: &Identity,
        write: &Sent,
    ) -> Result<Attempt, Error> {
        let Ok(mut client) = self.0.peers.client(leader) else { return Ok(Attempt::NoLeader) };
        let (method, request) = write.encode();
        let mut message = tonic::Request::new(ForwardedWrite {
            method: method.to_owned(),
            request,
            credential: Some(identity.credential.clone()),
            from_server: self.0.id.0,
        });
        message.set_timeout(ANSWER_TIMEOUT);
        let answer = tokio::select! {
            answer = client.write(message) => answer,
            () = self.deposed(leader), if write.is_repeatable() => return Ok(Attempt::Lost),
        };
        match answer {
            Ok(response) => read_outcome(method, response.into_inner()),
            Err(status) if never_arrived(&status) => Ok(Attempt::NoLeader),
            Err(status) => lost(leader, write, status.message()),
        }
    }

    /// Resolves when somebody else leads: the old leader's answer need not come any more.
    async fn deposed(&self, leader: ServerId) {
        let mut leadership = self.0.raft.leadership();
        let other = |leadership: &Leadership| leadership.leader.is_some_and(|now| now != leader);
        if leadership.wait_for(other).await.is_err() {
            // The server is stopping; the call ends with it.
            std::future::pending::<()>().await;
        }
    }

    /// The leader's end: authenticates again, admits once, never passes on.
    pub async fn handle_forwarded(&self, forwarded: ForwardedWrite) -> ForwardedOutcome {
        let ForwardedWrite { method, request, credential, .. } = forwarded;
        let answer = match self.who_forwards(&credential.unwrap_or_default()) {
            Ok(identity) => self.do_authenticated(&identity, &method, request).await,
            Err(error) => Err(error),
        };
        forwarded::outcome(answer)
    }

    /// The caller of a write that another server passes on. Only a leader that has applied what its predecessors have
    /// acknowledged knows every key and account there is.
    pub(super) fn who_forwards(&self, credential: &Credential) -> Result<Arc<Identity>, Error> {
        if self.leader() != Some(self.0.id) {
            return Err(Error::NotLeader);
        }
        Ok(self.0.authenticator.authenticate_forwarded(credential)?)
    }

    /// One write of a caller whose credential was verified here.
    pub(super) async fn do_authenticated(
        &self,
        identity: &Identity,
        method: &str,
        request: Bytes,
    ) -> Result<Answer, Error> {
        let write = Sent::decode(method, request)?;
        if self.leader() != Some(self.0.id) {
            return Err(Error::NotLeader);
        }
        let purpose = match write {
            Sent::Read(Write::Delete(_) | Write::DeleteCollection(_)) => Purpose::Delete,
            _ => Purpose::Other,
        };
        let _turn = self.0.flow_control.writes.enter(identity, purpose).await?;
        match self.admit_and_propose(identity, &write).await? {
            Attempt::Done(answer) => Ok(*answer),
            Attempt::NoLeader | Attempt::Lost => Err(Error::NotLeader),
        }
    }
}

/// With a request id the write can be sent again whatever became of it; without one nobody can tell.
fn lost(leader: ServerId, write: &Sent, problem: &str) -> Result<Attempt, Error> {
    if write.is_repeatable() {
        tracing::debug!(%leader, problem, "a forwarded write was lost, trying again");
        return Ok(Attempt::Lost);
    }
    tracing::info!(%leader, problem, "a forwarded write was lost");
    Err(Error::Unknown { retryable: false })
}

fn read_outcome(method: &str, outcome: ForwardedOutcome) -> Result<Attempt, Error> {
    match outcome.result {
        Some(Forwarded::Response(encoded)) => {
            let reply = Reply::decode(method, encoded)?;
            Ok(Attempt::done(Answer { reply, warnings: outcome.warnings }))
        }
        Some(Forwarded::Refusal(refusal)) if status::says_not_leader(&refusal) => {
            Ok(Attempt::NoLeader)
        }
        Some(Forwarded::Refusal(refusal)) => Err(Error::forwarded(refusal)),
        None => Err(Error::BadMessage("the leader's answer is empty".to_owned())),
    }
}

/// Whether the connection failed before the request could have been sent.
pub(crate) fn never_arrived(status: &tonic::Status) -> bool {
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
    use boss_raft::state::credentials::Withdrawn;
    use tonic::Code;

    use super::*;
    use crate::auth::{self, Method};

    /// What a caller is told when the leader refuses the credential, and whether to try again.
    fn told(problem: auth::Error) -> (Code, bool) {
        let outcome = forwarded::outcome(Err(problem.into()));
        let Err(error) = read_outcome("/boss.v1.Registry/Create", outcome) else {
            panic!("it was refused")
        };
        let refusal = status::to_refusal(&error.into());
        (Code::from_i32(refusal.code), refusal.info.unwrap().retryable)
    }

    #[test]
    fn a_credential_that_only_the_leaders_clock_refuses_may_be_shown_again() {
        let early = jwt::Refusal::NotYetValid;
        let late = jwt::Refusal::Expired;
        for by_the_clock in [
            auth::Error::Token(early),
            auth::Error::Token(late),
            auth::Error::Expired(Method::Certificate),
        ] {
            assert_eq!(told(by_the_clock.clone()), (Code::Unavailable, true), "{by_the_clock:?}");
        }
        for refused in
            [auth::Error::Withdrawn(Withdrawn::Token), auth::Error::Token(jwt::Refusal::UnknownKey)]
        {
            assert_eq!(told(refused.clone()), (Code::Unauthenticated, false), "{refused:?}");
        }
    }
}
