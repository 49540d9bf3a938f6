//! Carries out the change of the members that is written down: a learner first, a vote once it has caught up, then the
//! goodbye of who goes. Every step can be found half done by the next leader. Knows no caller.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::ServerId,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ControlPlane, ControlPlaneSpec, MembershipChange},
};
use boss_raft::{ChangeError, Handle, Health, Learned};

use crate::{
    controllers::{
        driver::{Controller, Error, NextRun},
        leader::{Changes, Leader, Write},
        was_written,
    },
    members::{CANCELLED, CANCELLING, check_quorum, finish, fit, member, voters_after},
    sealing::{Vault, active_key},
    writes::Peers,
};

/// While a change waits for something that nobody announces.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// How often members are asked for the names of their data folders, until all are known.
const FOLDERS_INTERVAL: Duration = Duration::from_secs(1);
/// Members that do not answer are asked again only so often: each look waits for them.
const AWAY_INTERVAL: Duration = Duration::from_secs(10);

/// Carries out changes of the members.
pub(crate) struct Membership {
    leader: Leader,
    handle: Handle,
    clock: Arc<dyn Clock>,
    vault: Vault,
    peers: Peers,
    changes: Changes,
    members_known: bool,
    /// When members that were away are looked for again.
    next_look: Duration,
}

/// What one look at a change led to.
enum Step {
    /// It goes on; this is what it waits for.
    Waits(String),
    /// It has ended: phase, what to say, and who is listened to no more.
    Ended(&'static str, String, Option<u64>),
}

fn waits(for_what: impl Into<String>) -> Result<Step, ChangeError> {
    Ok(Step::Waits(for_what.into()))
}

impl Membership {
    /// For one term.
    #[must_use]
    pub(crate) fn new(
        leader: Leader,
        handle: Handle,
        clock: Arc<dyn Clock>,
        vault: Vault,
        peers: Peers,
    ) -> Self {
        let changes = leader.changes(&[Kind::ControlPlane]);
        Self {
            leader,
            handle,
            clock,
            vault,
            peers,
            changes,
            members_known: false,
            next_look: Duration::ZERO,
        }
    }

    /// Why a server that comes cannot vote yet although it has caught up: as a leader it could neither store nor show
    /// a secret, nor sign a token.
    async fn missing_key(&self, joining: ServerId) -> Option<String> {
        let key_id = active_key(&self.leader.view())?;
        let own = self.handle.server_id();
        let missing =
            self.vault.missing_at(&key_id, own, &[own, joining].into(), &self.peers).await;
        let words: Vec<_> =
            missing.iter().map(|(server, problem)| format!("server {server} {problem}")).collect();
        let advice =
            "give it the file of the cluster's sealing keys, name it in server.toml and restart it";
        (!words.is_empty())
            .then(|| format!("the sealing key {key_id}: {}; {advice}", words.join(", ")))
    }

    async fn learn_members(&mut self) {
        match self.handle.learn_members().await {
            Ok(Learned::FoldersAreMissing) => {}
            Ok(learned) => {
                self.members_known = learned == Learned::All;
                self.next_look = self.clock.monotonic() + AWAY_INTERVAL;
            }
            Err(error) => {
                tracing::debug!(%error, "where the members are is not recorded yet")
            }
        }
    }

    async fn step(&self, change: &MembershipChange) -> Result<Step, ChangeError> {
        if change.phase == CANCELLING {
            return self.take_back(change).await;
        }
        let joining = change.add.as_ref().map(member);
        if let Some(joining) = &joining {
            self.handle.add_learner(joining).await?;
        }
        let health = self.handle.health().await;
        let status = self.handle.status();
        let mut fit = fit(&health, status.last_log_index);
        if let Some(joining) = &joining {
            let found = health.iter().find(|member| member.member.id == joining.id);
            if let Some(missing) = why_not_ready(found, &fit, status.last_log_index) {
                return waits(format!("server {} ({}): {missing}", joining.id, joining.peer));
            }
            if !status.voters.contains(&joining.id)
                && let Some(missing) = self.missing_key(joining.id).await
            {
                return waits(missing);
            }
            fit.insert(joining.id);
        }
        let after = voters_after(&status.voters, change);
        let voters: BTreeSet<ServerId> = status.voters.iter().copied().collect();
        if after != voters || self.handle.is_between_voters() {
            if let Err(lost) = check_quorum(&after, &fit)
                && !change.force
            {
                return waits(lost.to_string());
            }
            if change.remove_id == self.handle.server_id().0 {
                return self.step_down(&after, &fit).await;
            }
            self.handle.set_voters(after).await?;
        }
        if change.remove_id != 0 {
            self.handle.remove_learner(ServerId(change.remove_id)).await?;
        }
        Ok(Step::Ended("Done", done(change), (change.remove_id != 0).then_some(change.remove_id)))
    }

    /// A leader that is to go hands over first; the next one goes on. Only who votes can lead: where nobody else does, as in a
    /// cluster of one server, the one that comes gets its vote before the leader loses its own.
    async fn step_down(
        &self,
        after: &BTreeSet<ServerId>,
        fit: &BTreeSet<ServerId>,
    ) -> Result<Step, ChangeError> {
        let own = self.handle.server_id();
        let voters: BTreeSet<ServerId> = self.handle.status().voters.into_iter().collect();
        let able: BTreeSet<ServerId> =
            after.intersection(fit).copied().filter(|id| *id != own).collect();
        let Some(successor) = able.intersection(&voters).next() else {
            let Some(next) = able.first() else {
                return waits("another voter that can lead, as the leader itself is to go");
            };
            self.handle.set_voters(voters.iter().copied().chain([*next]).collect()).await?;
            return waits(format!("server {next}, which votes now, to take over"));
        };
        match self.handle.transfer_leader(Some(*successor)).await {
            Ok(leader) => waits(format!("server {leader}, which leads now, to go on")),
            Err(error) => waits(format!("server {successor} to take over: {error}")),
        }
    }

    /// A step at a time, like the change itself: the next look sees what is left.
    async fn take_back(&self, change: &MembershipChange) -> Result<Step, ChangeError> {
        let status = self.handle.status();
        let members: BTreeSet<ServerId> = status.members.iter().map(|member| member.id).collect();
        match way_back(&members, &status.voters, self.handle.is_between_voters(), change) {
            WayBack::Restore(before) if !before.contains(&self.handle.server_id()) => {
                let fit = fit(&self.handle.health().await, status.last_log_index);
                self.step_down(&before, &fit).await
            }
            WayBack::Restore(before) => {
                self.handle.set_voters(before).await?;
                waits("the voters from before, who count again")
            }
            WayBack::Complete => Ok(Step::Ended(
                "Done",
                format!("it was complete already: {}", done(change)),
                Some(change.remove_id),
            )),
            WayBack::Stay(id) => Ok(Step::Ended(
                "Done",
                format!("server {id} had its vote already, so it stays"),
                None,
            )),
            WayBack::Leave(id) => {
                self.handle.remove_learner(id).await?;
                let message = format!("server {id} is not added; its id is never used again");
                Ok(Step::Ended(CANCELLED, message, Some(id.0)))
            }
            WayBack::Nothing => Ok(Step::Ended(
                CANCELLED,
                "cancelled before any server was removed".to_owned(),
                None,
            )),
        }
    }

    /// Writes down how far it is, if that is news.
    async fn note(&self, change: &MembershipChange, step: Step) -> Result<(), Error> {
        let now_ms = self.clock.unix_millis();
        self.edit(|spec| match &step {
            Step::Waits(message) => {
                if let Some(now) = spec.change.as_mut().filter(|now| now.number == change.number) {
                    message.clone_into(&mut now.message);
                }
            }
            Step::Ended(phase, message, removed) => {
                if spec.change.as_ref().is_some_and(|now| now.number == change.number) {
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
            let Some(mut plane) = ControlPlane::from_object(&record.object).cloned() else {
                return Ok(());
            };
            let spec = plane.spec.get_or_insert_default();
            let before = spec.clone();
            edit(spec);
            if *spec == before {
                return Ok(());
            }
            for outcome in self.leader.write(vec![Write::update(&record, plane)]).await? {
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
        if !self.members_known && self.clock.monotonic() >= self.next_look {
            self.learn_members().await;
        }
        let view = self.leader.view();
        let plane = view.get(&Key::control_plane()).cloned();
        let plane = plane.as_ref().and_then(|record| ControlPlane::from_object(&record.object));
        let Some(change) = plane.and_then(|plane| plane.spec.as_ref()?.change.clone()) else {
            return Ok(if self.members_known {
                NextRun::OnChange
            } else {
                NextRun::Within(FOLDERS_INTERVAL)
            });
        };
        // Who comes has a folder that nobody knows yet.
        if change.add.is_some() {
            self.members_known = false;
            self.next_look = Duration::ZERO;
        }
        let step = match self.step(&change).await {
            Ok(step) => step,
            Err(ChangeError::Impossible(problem)) => Step::Ended("Failed", problem, None),
            Err(error) => Step::Waits(error.to_string()),
        };
        match &step {
            Step::Waits(message) => {
                tracing::debug!(change = change.number, message, "the change waits")
            }
            Step::Ended(phase, message, _) => {
                tracing::info!(change = change.number, phase, message, "members changed")
            }
        }
        self.note(&change, step).await?;
        Ok(NextRun::Within(LOOK_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// What is to be done first when a change is taken back.
#[derive(Debug, PartialEq, Eq)]
enum WayBack {
    /// A leader has ended between two sets of voters. These were there before; who was to come may never answer.
    Restore(BTreeSet<ServerId>),
    /// Who was to go is no member any more, and a server that has gone never comes back under its id.
    Complete,
    /// It has its vote already and stays; what it replaces is then removed by a call of its own.
    Stay(ServerId),
    /// It has no vote yet.
    Leave(ServerId),
    /// Nobody was to come, and nobody has gone.
    Nothing,
}

/// Between two sets of voters, `voters` are those of both.
fn way_back(
    members: &BTreeSet<ServerId>,
    voters: &[ServerId],
    is_between: bool,
    change: &MembershipChange,
) -> WayBack {
    let joining = change.add.as_ref().map(|member| ServerId(member.id));
    if is_between {
        return WayBack::Restore(
            voters.iter().copied().filter(|id| Some(*id) != joining).collect(),
        );
    }
    if change.remove_id != 0 && !members.contains(&ServerId(change.remove_id)) {
        return WayBack::Complete;
    }
    match joining {
        Some(id) if voters.contains(&id) => WayBack::Stay(id),
        Some(id) => WayBack::Leave(id),
        None => WayBack::Nothing,
    }
}

fn why_not_ready(
    found: Option<&Health>,
    fit: &BTreeSet<ServerId>,
    last_log_index: u64,
) -> Option<String> {
    let Some(found) = found else { return Some("it is no learner yet".to_owned()) };
    match &found.last_log_index {
        Err(problem) => Some(format!("it does not answer: {problem}")),
        Ok(index) if !fit.contains(&found.member.id) => {
            Some(format!("it is at entry {index} of {last_log_index}"))
        }
        Ok(0) => Some("it has received nothing yet".to_owned()),
        Ok(_) if !found.folder_known => Some("its data directory is not recorded yet".to_owned()),
        Ok(_) => None,
    }
}

fn done(change: &MembershipChange) -> String {
    match (&change.add, change.remove_id) {
        (Some(added), 0) => format!("server {} votes", added.id),
        (Some(added), removed) => {
            format!("server {} has taken the place of server {removed}", added.id)
        }
        (None, removed) => format!("server {removed} is no member any more"),
    }
}

#[cfg(test)]
mod tests {
    use boss_raft::Member;

    use super::*;

    fn health(last_log_index: Result<u64, String>, folder_known: bool) -> Health {
        let member = Member { id: ServerId(4), ..Member::default() };
        Health { member, voter: false, last_log_index, folder_known }
    }

    fn check(health: &Health, last: u64, expected: Option<&str>) {
        let fit = fit(std::slice::from_ref(health), last);
        let found = why_not_ready(Some(health), &fit, last);
        assert_eq!(found.as_deref(), expected);
    }

    #[test]
    fn a_learner_gets_its_vote_only_when_it_answers_is_close_and_its_folder_is_known() {
        check(&health(Err("refused".to_owned()), true), 10, Some("it does not answer: refused"));
        check(&health(Ok(10), true), 90_000, Some("it is at entry 10 of 90000"));
        check(&health(Ok(0), true), 9, Some("it has received nothing yet"));
        check(&health(Ok(9), false), 9, Some("its data directory is not recorded yet"));
        check(&health(Ok(9), true), 9, None);
    }

    fn change(add: Option<u64>, remove_id: u64) -> MembershipChange {
        let add = add.map(|id| boss_proto::v1::Member { id, ..Default::default() });
        MembershipChange { add, remove_id, ..Default::default() }
    }

    /// With these voters, and members without a vote.
    fn back(
        voters: &[u64],
        learners: &[u64],
        is_between: bool,
        change: &MembershipChange,
    ) -> WayBack {
        let members: BTreeSet<_> = voters.iter().chain(learners).copied().map(ServerId).collect();
        way_back(
            &members,
            &voters.iter().copied().map(ServerId).collect::<Vec<_>>(),
            is_between,
            change,
        )
    }

    #[test]
    fn a_change_that_is_taken_back_halfway_leaves_the_voters_from_before() {
        let before = WayBack::Restore([1, 2, 3].map(ServerId).into());
        // Replacing, adding and removing a server.
        assert_eq!(back(&[1, 2, 3, 4], &[], true, &change(Some(4), 3)), before);
        assert_eq!(back(&[1, 2, 3, 4], &[], true, &change(Some(4), 0)), before);
        assert_eq!(back(&[1, 2, 3], &[], true, &change(None, 3)), before);

        assert_eq!(
            back(&[1, 2, 3, 4], &[], false, &change(Some(4), 0)),
            WayBack::Stay(ServerId(4))
        );
        assert_eq!(back(&[1, 2, 3], &[4], false, &change(Some(4), 0)), WayBack::Leave(ServerId(4)));
        assert_eq!(back(&[1, 2, 3], &[4], false, &change(Some(4), 3)), WayBack::Leave(ServerId(4)));
        assert_eq!(back(&[1, 2, 3], &[], false, &change(None, 3)), WayBack::Nothing);
    }

    #[test]
    fn a_change_that_is_taken_back_too_late_tells_who_has_gone() {
        assert_eq!(back(&[1, 2], &[], false, &change(None, 3)), WayBack::Complete);
        assert_eq!(back(&[1, 2, 4], &[], false, &change(Some(4), 3)), WayBack::Complete);
        // Who goes had no vote, and is still a member.
        assert_eq!(back(&[1, 2, 3], &[5], false, &change(None, 5)), WayBack::Nothing);
        assert_eq!(
            back(&[1, 2, 3, 4], &[5], false, &change(Some(4), 5)),
            WayBack::Stay(ServerId(4))
        );
        assert_eq!(back(&[1, 2, 3], &[], false, &change(None, 5)), WayBack::Complete);
    }
}
