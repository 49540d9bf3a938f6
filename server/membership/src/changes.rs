//! Handles requests for membership changes and leadership transfers. A change is only recorded
//! here; the membership controller carries it out.

use boss_proto::{
    ids::ServerId,
    raft::v1::Caller,
    v1::{self, Member as WireMember, MembershipChange},
};
use boss_raft::{Health, TransferError};
use boss_server_access::error::{Error, write};

use super::{
    Members, caught_up, check_quorum,
    control_plane::{self, ChangeContext, RequestedChange},
    voters_after,
};

impl Members {
    pub(crate) async fn add(
        &self,
        caller: &Caller,
        request: v1::AddServerRequest,
    ) -> Result<MembershipChange, Error> {
        let v1::AddServerRequest { server, request_id, force } = request;
        let server = server
            .ok_or_else(|| Error::invalid("server", "is missing", "specify the server to add"))?;
        self.begin(caller, Some(server), 0, force, &request_id).await
    }

    pub(crate) async fn remove(
        &self,
        caller: &Caller,
        request: v1::RemoveServerRequest,
    ) -> Result<MembershipChange, Error> {
        self.begin(caller, None, request.server_id, request.force, &request.request_id).await
    }

    pub(crate) async fn replace(
        &self,
        caller: &Caller,
        request: v1::ReplaceServerRequest,
    ) -> Result<MembershipChange, Error> {
        let v1::ReplaceServerRequest { old_server_id, server, request_id, force } = request;
        let server = server.ok_or_else(|| {
            Error::invalid("server", "is missing", "specify the replacement server")
        })?;
        self.begin(caller, Some(server), old_server_id, force, &request_id).await
    }

    async fn begin(
        &self,
        caller: &Caller,
        add: Option<WireMember>,
        remove_id: u64,
        force: bool,
        request_id: &str,
    ) -> Result<MembershipChange, Error> {
        if add.is_none() && remove_id == 0 {
            return Err(Error::invalid("serverId", "is missing", "specify the server to remove"));
        }
        let spec = self.spec();
        let mut changes = spec.change.iter().chain(&spec.finished);
        if let Some(change) =
            changes.find(|change| !request_id.is_empty() && change.request_id == request_id)
        {
            return Ok(change.clone());
        }
        if add.is_none() && self.0.raft.status().voters == [ServerId(remove_id)] {
            return Err(Error::Precondition(
                "cannot remove the only voter: add another server first, or replace this one"
                    .to_owned(),
            ));
        }
        if !force {
            self.check_quorum_after(add.as_ref(), remove_id).await?;
        }
        let members = self.0.raft.members();
        let now_ms = self.0.clock.unix_millis();
        self.edit(caller, |spec| {
            let change = RequestedChange {
                add: add.clone(),
                remove_id,
                force,
                request_id,
                requested_by: &caller.username,
            };
            control_plane::begin(spec, change, &ChangeContext { members: &members, now_ms })
        })
        .await
    }

    /// Checks the quorum against the members that actually respond. A new server counts as healthy,
    /// because it becomes a voter only after it has caught up.
    async fn check_quorum_after(
        &self,
        add: Option<&WireMember>,
        remove_id: u64,
    ) -> Result<(), Error> {
        let status = self.0.raft.status();
        let mut caught_up = caught_up(&self.0.raft.health().await, status.last_log_index);
        let new_id = ServerId(u64::MAX);
        let add = add.map(|member| WireMember { id: new_id.0, ..member.clone() });
        if add.is_some() {
            caught_up.insert(new_id);
        }
        let new_voters = voters_after(
            &status.voters,
            &MembershipChange { add, remove_id, ..MembershipChange::default() },
        );
        check_quorum(&new_voters, &caught_up).map_err(|lost| {
            let message = lost.to_string().replace(&new_id.to_string(), "the new one");
            Error::Precondition(format!(
                "{message}. Restore the unavailable servers, or force the change if you accept the risk"
            ))
        })
    }

    pub(crate) async fn cancel(
        &self,
        caller: &Caller,
        request: v1::CancelChangeRequest,
    ) -> Result<MembershipChange, Error> {
        self.edit(caller, |spec| control_plane::cancel(spec, request.number)).await
    }

    pub(crate) async fn transfer(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Error> {
        let v1::TransferLeaderRequest { server_id, from_server_id } = request;
        let raft = &self.0.raft;
        let own_id = raft.server_id();
        let target = (server_id != 0).then_some(ServerId(server_id));
        // The server that was to step down is no longer the leader: this is a retry after a lost
        // response.
        let is_retry = target.is_none() && ![0, own_id.0].contains(&from_server_id);
        let leader = if is_retry || target == Some(own_id) {
            own_id
        } else {
            let status = raft.status();
            let health = raft.health().await;
            if let Some(reason) = transfer_blocker(target, own_id, &health, status.last_log_index) {
                return Err(Error::Precondition(reason));
            }
            raft.transfer_leader(target).await.map_err(|error| match error {
                TransferError::NotLeader => write::Error::NotLeader.into(),
                TransferError::NotVoter(_)
                | TransferError::OnlyVoter
                | TransferError::NoVoterReachable => Error::Precondition(error.to_string()),
                TransferError::TimedOut(_) | TransferError::ShuttingDown => {
                    Error::Unavailable(error.to_string())
                }
            })?
        };
        let term = raft.leadership().borrow().term;
        Ok(v1::TransferLeaderResponse { leader_id: leader.0, term })
    }

    /// Returns the change with this number, or the one in progress.
    pub fn change(&self, number: Option<u64>) -> Option<MembershipChange> {
        let spec = self.spec();
        let Some(number) = number else { return spec.change };
        spec.change.into_iter().chain(spec.finished).find(|change| change.number == number)
    }

    /// Returns the members as protobuf messages, with their voter status.
    pub fn proto_members(&self) -> Vec<WireMember> {
        let status = self.0.raft.status();
        let to_proto = |member: &boss_raft::Member| WireMember {
            id: member.id.0,
            name: member.name.clone(),
            peer_address: member.peer.clone(),
            api_address: member.api.clone(),
            voter: status.voters.contains(&member.id),
        };
        status.members.iter().map(to_proto).collect()
    }
}

/// Returns why leadership must not be transferred to the target, or to any voter if there is no
/// target. A transfer to a server that cannot lead would stall the cluster until the next election.
fn transfer_blocker(
    target: Option<ServerId>,
    own_id: ServerId,
    health: &[Health],
    last_log_index: u64,
) -> Option<String> {
    let others = health.iter().filter(|member| member.voter && member.member.id != own_id);
    let candidates: Vec<&Health> =
        others.filter(|member| target.is_none_or(|to| member.member.id == to)).collect();
    let caught_up = caught_up(health, last_log_index);
    // The transfer itself reports a target that is not a voter, or a leader with no other voter.
    if candidates.is_empty()
        || candidates.iter().any(|member| caught_up.contains(&member.member.id))
    {
        return None;
    }
    let reasons = candidates.iter().map(|member| {
        let reason = match &member.last_log_index {
            Ok(index) => format!("it is at entry {index} of {last_log_index}"),
            Err(problem) => problem.clone(),
        };
        format!("server {} cannot lead now: {reason}", member.member.id)
    });
    Some(reasons.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use boss_proto::limits::CATCH_UP_ENTRIES_MAX;
    use boss_raft::Member;

    use super::*;

    const LAST_INDEX: u64 = CATCH_UP_ENTRIES_MAX + 10;

    /// Checks a transfer from server 1, given the last log indexes of two other voters.
    fn check(to: Option<u64>, others: [Result<u64, &str>; 2], expected: Option<&str>) {
        let voters = [Ok(LAST_INDEX)].into_iter().chain(others);
        let health = (1..).zip(voters).map(|(id, last)| Health {
            member: Member { id: ServerId(id), ..Member::default() },
            voter: true,
            last_log_index: last.map_err(str::to_owned),
            storage_id_known: true,
        });
        let actual = transfer_blocker(
            to.map(ServerId),
            ServerId(1),
            &health.collect::<Vec<_>>(),
            LAST_INDEX,
        );
        assert_eq!(actual.as_deref(), expected, "{to:?} {others:?}");
    }

    #[test]
    fn leadership_is_not_transferred_if_no_candidate_can_lead() {
        check(Some(3), [Err("away"), Ok(LAST_INDEX)], None);
        check(
            Some(3),
            [Ok(LAST_INDEX), Ok(9)],
            Some("server 3 cannot lead now: it is at entry 9 of 5010"),
        );
        check(None, [Ok(9), Ok(LAST_INDEX)], None);
        let no_candidate =
            "server 2 cannot lead now: away; server 3 cannot lead now: it is at entry 9 of 5010";
        check(None, [Err("away"), Ok(9)], Some(no_candidate));
        check(Some(7), [Err("away"), Err("away")], None);
    }
}
