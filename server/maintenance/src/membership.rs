//! Carries out the membership change recorded in the control plane object: adds the new server as a
//! learner, promotes it once it has caught up, then removes the old one. The next leader can resume
//! after any step.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::ServerId,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ControlPlane, ControlPlaneSpec, MembershipChange},
};
use boss_raft::{ChangeError, Handle, Health, MemberRefresh};
use boss_server_access::sealing::{Sealer, active_key};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_membership::{
    CANCELLED, CANCELLING, caught_up, check_quorum, finish, member_from_proto, voters_after,
};
use boss_server_registry::writes::Peers;

use crate::key_challenge::voters_without_key;

/// How often a pending change is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often members are asked for the ids of their data directories, until all are known.
const DATA_DIR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The retry interval for unreachable members. Each attempt blocks until its requests time out.
const UNREACHABLE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Carries out membership changes.
pub(crate) struct Membership {
    leader: Leader,
    handle: Handle,
    clock: Arc<dyn Clock>,
    sealer: Sealer,
    peers: Peers,
    changes: Changes,
    members_known: bool,
    /// The time at which unreachable members are asked again.
    next_attempt: Duration,
}

/// The result of one step of a change.
enum ChangeProgress {
    /// The change is in progress, and waits for the described condition.
    Waiting(String),
    /// The change has finished, with its phase, a message and the id of the removed server.
    Finished(&'static str, String, Option<u64>),
}

fn waiting_for(condition: impl Into<String>) -> Result<ChangeProgress, ChangeError> {
    Ok(ChangeProgress::Waiting(condition.into()))
}

impl Membership {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(
        leader: Leader,
        handle: Handle,
        clock: Arc<dyn Clock>,
        sealer: Sealer,
        peers: Peers,
    ) -> Self {
        let changes = leader.changes(&[Kind::ControlPlane]);
        Self {
            leader,
            handle,
            clock,
            sealer,
            peers,
            changes,
            members_known: false,
            next_attempt: Duration::ZERO,
        }
    }

    /// Returns the problem if a joining server lacks the sealing key. It must not vote then: as a
    /// leader it could neither store nor read Secrets, nor sign tokens.
    async fn missing_key_problem(&self, joining: ServerId) -> Option<String> {
        let key_id = active_key(&self.leader.view())?;
        let own_id = self.handle.server_id();
        let missing = voters_without_key(
            &self.sealer,
            &key_id,
            own_id,
            &[own_id, joining].into(),
            &self.peers,
        )
        .await;
        let problems: Vec<_> =
            missing.iter().map(|(server, problem)| format!("server {server} {problem}")).collect();
        let advice = "copy the cluster's sealing key file to it, set sealing.keys in server.toml and restart it";
        (!problems.is_empty())
            .then(|| format!("the sealing key {key_id}: {}; {advice}", problems.join(", ")))
    }

    async fn refresh_members(&mut self) {
        match self.handle.refresh_members().await {
            Ok(MemberRefresh::StorageIdsMissing) => {}
            Ok(result) => {
                self.members_known = result == MemberRefresh::Complete;
                self.next_attempt = self.clock.monotonic() + UNREACHABLE_RETRY_INTERVAL;
            }
            Err(error) => {
                tracing::debug!(%error, "recording the members failed")
            }
        }
    }

    async fn step(&self, change: &MembershipChange) -> Result<ChangeProgress, ChangeError> {
        if change.phase == CANCELLING {
            return self.roll_back(change).await;
        }
        let joining = change.add.as_ref().map(member_from_proto);
        if let Some(joining) = &joining {
            self.handle.add_learner(joining).await?;
        }
        let health = self.handle.health().await;
        let status = self.handle.status();
        let mut up_to_date = caught_up(&health, status.last_log_index);
        if let Some(joining) = &joining {
            let joining_health = health.iter().find(|member| member.member.id == joining.id);
            if let Some(missing) =
                not_ready_reason(joining_health, &up_to_date, status.last_log_index)
            {
                return waiting_for(format!("server {} ({}): {missing}", joining.id, joining.peer));
            }
            if !status.voters.contains(&joining.id)
                && let Some(missing) = self.missing_key_problem(joining.id).await
            {
                return waiting_for(missing);
            }
            up_to_date.insert(joining.id);
        }
        let new_voters = voters_after(&status.voters, change);
        let voters: BTreeSet<ServerId> = status.voters.iter().copied().collect();
        if new_voters != voters || self.handle.is_joint_configuration() {
            if let Err(lost) = check_quorum(&new_voters, &up_to_date)
                && !change.force
            {
                return waiting_for(lost.to_string());
            }
            if change.remove_id == self.handle.server_id().0 {
                return self.step_down(&new_voters, &up_to_date).await;
            }
            self.handle.set_voters(new_voters).await?;
        }
        if change.remove_id != 0 {
            self.handle.remove_learner(ServerId(change.remove_id)).await?;
        }
        Ok(ChangeProgress::Finished(
            "Done",
            completion_message(change),
            (change.remove_id != 0).then_some(change.remove_id),
        ))
    }

    /// Transfers leadership away from a leader that is being removed; its successor continues the
    /// change. Only a voter can lead, so if there is no other, as in a single-server cluster, the
    /// joining server is promoted first.
    async fn step_down(
        &self,
        new_voters: &BTreeSet<ServerId>,
        up_to_date: &BTreeSet<ServerId>,
    ) -> Result<ChangeProgress, ChangeError> {
        let own_id = self.handle.server_id();
        let voters: BTreeSet<ServerId> = self.handle.status().voters.into_iter().collect();
        let eligible: BTreeSet<ServerId> =
            new_voters.intersection(up_to_date).copied().filter(|id| *id != own_id).collect();
        let Some(successor) = eligible.intersection(&voters).next() else {
            let Some(next) = eligible.first() else {
                return waiting_for(
                    "another voter that can take over, because the leader itself is being removed",
                );
            };
            self.handle.set_voters(voters.iter().copied().chain([*next]).collect()).await?;
            return waiting_for(format!("server {next}, which is now a voter, to take over"));
        };
        match self.handle.transfer_leader(Some(*successor)).await {
            Ok(leader) => {
                waiting_for(format!("server {leader}, which is now the leader, to continue"))
            }
            Err(error) => waiting_for(format!("server {successor} to take over: {error}")),
        }
    }

    /// Performs one step of cancelling a change. The next reconcile continues from there.
    async fn roll_back(&self, change: &MembershipChange) -> Result<ChangeProgress, ChangeError> {
        let status = self.handle.status();
        let members: BTreeSet<ServerId> = status.members.iter().map(|member| member.id).collect();
        match next_rollback_step(
            &members,
            &status.voters,
            self.handle.is_joint_configuration(),
            change,
        ) {
            Rollback::Restore(old_voters) if !old_voters.contains(&self.handle.server_id()) => {
                let up_to_date = caught_up(&self.handle.health().await, status.last_log_index);
                self.step_down(&old_voters, &up_to_date).await
            }
            Rollback::Restore(old_voters) => {
                self.handle.set_voters(old_voters).await?;
                waiting_for("the previous voters to be restored")
            }
            Rollback::Complete => Ok(ChangeProgress::Finished(
                "Done",
                format!("the change had already completed: {}", completion_message(change)),
                Some(change.remove_id),
            )),
            Rollback::KeepVoter(id) => Ok(ChangeProgress::Finished(
                "Done",
                format!("server {id} was already a voter, so it stays"),
                None,
            )),
            Rollback::RemoveLearner(id) => {
                self.handle.remove_learner(id).await?;
                let message = format!("server {id} is not added; its id is never used again");
                Ok(ChangeProgress::Finished(CANCELLED, message, Some(id.0)))
            }
            Rollback::Nothing => Ok(ChangeProgress::Finished(
                CANCELLED,
                "cancelled before any server was removed".to_owned(),
                None,
            )),
        }
    }

    /// Records the progress of the change, if it differs.
    async fn record_progress(
        &self,
        change: &MembershipChange,
        step: ChangeProgress,
    ) -> Result<(), Error> {
        let now_ms = self.clock.unix_millis();
        self.edit(|spec| match &step {
            ChangeProgress::Waiting(message) => {
                if let Some(current) =
                    spec.change.as_mut().filter(|current| current.number == change.number)
                {
                    message.clone_into(&mut current.message);
                }
            }
            ChangeProgress::Finished(phase, message, removed) => {
                if spec.change.as_ref().is_some_and(|current| current.number == change.number) {
                    finish(spec, phase, message, *removed, now_ms);
                }
            }
        })
        .await
    }

    async fn edit(&self, edit: impl Fn(&mut ControlPlaneSpec)) -> Result<(), Error> {
        loop {
            let Some(record) = self.leader.view().get(&Key::control_plane()).cloned() else {
                return Ok(());
            };
            let Some(mut control_plane) = ControlPlane::from_object(&record.object).cloned() else {
                return Ok(());
            };
            let spec = control_plane.spec.get_or_insert_default();
            let before = spec.clone();
            edit(spec);
            if *spec == before {
                return Ok(());
            }
            for outcome in self.leader.write(vec![Write::update(&record, control_plane)]).await? {
                if was_written(&outcome, &record.key)? {
                    return Ok(());
                }
            }
        }
    }
}

impl Controller for Membership {
    const NAME: &'static str = "membership";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        if !self.members_known && self.clock.monotonic() >= self.next_attempt {
            self.refresh_members().await;
        }
        let view = self.leader.view();
        let record = view.get(&Key::control_plane()).cloned();
        let control_plane =
            record.as_ref().and_then(|record| ControlPlane::from_object(&record.object));
        let Some(change) = control_plane.and_then(|plane| plane.spec.as_ref()?.change.clone())
        else {
            return Ok(if self.members_known {
                NextRun::OnChange
            } else {
                NextRun::Within(DATA_DIR_POLL_INTERVAL)
            });
        };
        // The joining server's data directory is not recorded yet.
        if change.add.is_some() {
            self.members_known = false;
            self.next_attempt = Duration::ZERO;
        }
        let step = match self.step(&change).await {
            Ok(step) => step,
            Err(ChangeError::Invalid(problem)) => ChangeProgress::Finished("Failed", problem, None),
            Err(error) => ChangeProgress::Waiting(error.to_string()),
        };
        match &step {
            ChangeProgress::Waiting(message) => {
                tracing::debug!(change = change.number, message, "membership change is waiting")
            }
            ChangeProgress::Finished(phase, message, _) => {
                tracing::info!(change = change.number, phase, message, "members changed")
            }
        }
        self.record_progress(&change, step).await?;
        Ok(NextRun::Within(POLL_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// The next step in cancelling a change.
#[derive(Debug, PartialEq, Eq)]
enum Rollback {
    /// A leader stopped during joint consensus. Restore these previous voters, because the joining
    /// server may never respond.
    Restore(BTreeSet<ServerId>),
    /// The server to remove is already removed, and its id can never be reused.
    Complete,
    /// The joining server is already a voter and stays. The server that it replaces must be removed
    /// by a separate request.
    KeepVoter(ServerId),
    /// The joining server is still a learner, and is removed.
    RemoveLearner(ServerId),
    /// No server was being added, and none has been removed.
    Nothing,
}

/// Determines the next rollback step. During joint consensus, `voters` is the union of both sets.
fn next_rollback_step(
    members: &BTreeSet<ServerId>,
    voters: &[ServerId],
    is_joint: bool,
    change: &MembershipChange,
) -> Rollback {
    let joining = change.add.as_ref().map(|member| ServerId(member.id));
    if is_joint {
        return Rollback::Restore(
            voters.iter().copied().filter(|id| Some(*id) != joining).collect(),
        );
    }
    if change.remove_id != 0 && !members.contains(&ServerId(change.remove_id)) {
        return Rollback::Complete;
    }
    match joining {
        Some(id) if voters.contains(&id) => Rollback::KeepVoter(id),
        Some(id) => Rollback::RemoveLearner(id),
        None => Rollback::Nothing,
    }
}

fn not_ready_reason(
    health: Option<&Health>,
    up_to_date: &BTreeSet<ServerId>,
    last_log_index: u64,
) -> Option<String> {
    let Some(health) = health else { return Some("it is not a learner yet".to_owned()) };
    match &health.last_log_index {
        Err(problem) => Some(format!("it is unreachable: {problem}")),
        Ok(index) if !up_to_date.contains(&health.member.id) => {
            Some(format!("it is at entry {index} of {last_log_index}"))
        }
        Ok(0) => Some("it has not received any entries yet".to_owned()),
        Ok(_) if !health.storage_id_known => {
            Some("its data directory is not recorded yet".to_owned())
        }
        Ok(_) => None,
    }
}

fn completion_message(change: &MembershipChange) -> String {
    match (&change.add, change.remove_id) {
        (Some(added), 0) => format!("server {} is a voter", added.id),
        (Some(added), removed) => {
            format!("server {} has replaced server {removed}", added.id)
        }
        (None, removed) => format!("server {removed} is no longer a member"),
    }
}

#[cfg(test)]
mod tests {
    use boss_raft::Member;

    use super::*;

    fn health(last_log_index: Result<u64, String>, data_dir_known: bool) -> Health {
        let member = Member { id: ServerId(4), ..Member::default() };
        Health { member, voter: false, last_log_index, storage_id_known: data_dir_known }
    }

    fn check(health: &Health, last: u64, expected: Option<&str>) {
        let up_to_date = caught_up(std::slice::from_ref(health), last);
        let reason = not_ready_reason(Some(health), &up_to_date, last);
        assert_eq!(reason.as_deref(), expected);
    }

    #[test]
    fn a_learner_is_promoted_only_when_it_responds_has_caught_up_and_its_data_dir_is_known() {
        check(&health(Err("refused".to_owned()), true), 10, Some("it is unreachable: refused"));
        check(&health(Ok(10), true), 90_000, Some("it is at entry 10 of 90000"));
        check(&health(Ok(0), true), 9, Some("it has not received any entries yet"));
        check(&health(Ok(9), false), 9, Some("its data directory is not recorded yet"));
        check(&health(Ok(9), true), 9, None);
    }

    fn change(add: Option<u64>, remove_id: u64) -> MembershipChange {
        let add = add.map(|id| boss_proto::v1::Member { id, ..Default::default() });
        MembershipChange { add, remove_id, ..Default::default() }
    }

    /// Returns the rollback step for these voters and learners.
    fn rollback(
        voters: &[u64],
        learners: &[u64],
        is_joint: bool,
        change: &MembershipChange,
    ) -> Rollback {
        let members: BTreeSet<_> = voters.iter().chain(learners).copied().map(ServerId).collect();
        next_rollback_step(
            &members,
            &voters.iter().copied().map(ServerId).collect::<Vec<_>>(),
            is_joint,
            change,
        )
    }

    #[test]
    fn a_change_cancelled_halfway_restores_the_previous_voters() {
        let before = Rollback::Restore([1, 2, 3].map(ServerId).into());
        // Replacing, adding and removing a server.
        assert_eq!(rollback(&[1, 2, 3, 4], &[], true, &change(Some(4), 3)), before);
        assert_eq!(rollback(&[1, 2, 3, 4], &[], true, &change(Some(4), 0)), before);
        assert_eq!(rollback(&[1, 2, 3], &[], true, &change(None, 3)), before);

        assert_eq!(
            rollback(&[1, 2, 3, 4], &[], false, &change(Some(4), 0)),
            Rollback::KeepVoter(ServerId(4))
        );
        assert_eq!(
            rollback(&[1, 2, 3], &[4], false, &change(Some(4), 0)),
            Rollback::RemoveLearner(ServerId(4))
        );
        assert_eq!(
            rollback(&[1, 2, 3], &[4], false, &change(Some(4), 3)),
            Rollback::RemoveLearner(ServerId(4))
        );
        assert_eq!(rollback(&[1, 2, 3], &[], false, &change(None, 3)), Rollback::Nothing);
    }

    #[test]
    fn a_change_cancelled_after_the_removal_is_complete() {
        assert_eq!(rollback(&[1, 2], &[], false, &change(None, 3)), Rollback::Complete);
        assert_eq!(rollback(&[1, 2, 4], &[], false, &change(Some(4), 3)), Rollback::Complete);
        // The server to remove is a learner, and still a member.
        assert_eq!(rollback(&[1, 2, 3], &[5], false, &change(None, 5)), Rollback::Nothing);
        assert_eq!(
            rollback(&[1, 2, 3, 4], &[5], false, &change(Some(4), 5)),
            Rollback::KeepVoter(ServerId(4))
        );
        assert_eq!(rollback(&[1, 2, 3], &[], false, &change(None, 5)), Rollback::Complete);
    }
}
