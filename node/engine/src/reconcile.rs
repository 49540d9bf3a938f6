//! Compares the desired and the actual state of pods and returns the actions to take. Pure: no I/O
//! and no clock.

use std::collections::BTreeMap;

use boss_base::bugs::{self, Bug};
use boss_proto::ids::Uid;

use crate::lifecycle::Phase;

/// The desired state of one pod that is bound to this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DesiredState {
    /// The pod is being deleted.
    pub(crate) deleting: bool,
    /// The pod's status has a terminal phase.
    pub(crate) terminal: bool,
    /// The pod should be stopped, and keep its files.
    pub(crate) halted: bool,
}

/// Whether the pod list from the registry is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListState {
    /// The list is partial, so a missing pod may still exist.
    Incomplete,
    /// The list is complete.
    Complete,
}

/// The action to take for one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Run the pod.
    Begin(Uid),
    /// Stop the pod and keep its files.
    Halt(Uid),
    /// Stop the pod and remove its files.
    Stop(Uid),
    /// Stop the pod and keep its files: it has failed in the registry, and a replacement may run
    /// elsewhere.
    Abandon(Uid),
    /// Report to the registry that nothing of the pod is on this node.
    Release(Uid),
    /// The pod is not listed. Read it again, and stop it if it is really deleted.
    ConfirmDeleted(Uid),
}

/// Returns the actions that bring the actual state to the desired state. Safe to call at any time,
/// and repeatedly.
#[must_use]
pub(crate) fn reconcile(
    desired: &BTreeMap<Uid, DesiredState>,
    actual: &BTreeMap<Uid, Phase>,
    list: ListState,
) -> Vec<Action> {
    let mut actions: Vec<Action> = desired
        .iter()
        .filter_map(|(uid, state)| action_for(uid, *state, actual.get(uid).copied()))
        .collect();
    if list == ListState::Complete {
        let unlisted = actual
            .iter()
            .filter(|(uid, phase)| !desired.contains_key(*uid) && !phase.is_terminating());
        actions.extend(unlisted.map(|(uid, _)| Action::ConfirmDeleted(uid.clone())));
    }
    actions
}

fn action_for(uid: &Uid, desired: DesiredState, phase: Option<Phase>) -> Option<Action> {
    match (phase, desired.deleting) {
        (None, true) => Some(Action::Release(uid.clone())),
        // The pod finished earlier, and its directory was lost or the node was recreated. It must
        // not run twice.
        (None | Some(Phase::Waiting | Phase::Halted), false) if desired.terminal => None,
        (Some(Phase::Preparing | Phase::Running | Phase::BackingOff), false)
            if desired.terminal =>
        {
            Some(Action::Abandon(uid.clone()))
        }
        (None | Some(Phase::Waiting), false) if desired.halted => Some(Action::Halt(uid.clone())),
        (Some(Phase::Preparing | Phase::Starting | Phase::Running | Phase::BackingOff), false)
            if desired.halted =>
        {
            Some(Action::Halt(uid.clone()))
        }
        (Some(Phase::Halted), false) if desired.halted => None,
        (None | Some(Phase::Waiting | Phase::Halted), false) => Some(Action::Begin(uid.clone())),
        (Some(Phase::Running), true) if bugs::on(Bug::OrphanSandbox) => {
            Some(Action::Release(uid.clone()))
        }
        (Some(phase), true) if !phase.is_terminating() => Some(Action::Stop(uid.clone())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        desired: Option<DesiredState>,
        phase: Option<Phase>,
        list: ListState,
        expected: Option<fn(Uid) -> Action>,
    ) {
        let uid = Uid::from("u");
        let actual = phase.map(|phase| (uid.clone(), phase)).into_iter().collect();
        let map = desired.map(|state| (uid.clone(), state)).into_iter().collect();
        let expected: Vec<Action> = expected.map(|action| action(uid)).into_iter().collect();
        assert_eq!(reconcile(&map, &actual, list), expected, "{desired:?} {phase:?} {list:?}");
    }

    const RUNNING: DesiredState = DesiredState { deleting: false, terminal: false, halted: false };
    const DELETING: DesiredState = DesiredState { deleting: true, ..RUNNING };
    const TERMINAL: DesiredState = DesiredState { terminal: true, ..RUNNING };
    const HALTED: DesiredState = DesiredState { halted: true, ..RUNNING };

    #[test]
    fn a_desired_pod_is_started_once() {
        check(Some(RUNNING), None, ListState::Complete, Some(Action::Begin));
        check(Some(RUNNING), Some(Phase::Waiting), ListState::Incomplete, Some(Action::Begin));
        for phase in
            Phase::ALL.into_iter().filter(|phase| !matches!(phase, Phase::Waiting | Phase::Halted))
        {
            check(Some(RUNNING), Some(phase), ListState::Complete, None);
        }
    }

    #[test]
    fn a_stopped_pod_is_halted_once_and_starts_when_it_should_run_again() {
        for phase in Phase::ALL {
            let is_active = matches!(
                phase,
                Phase::Waiting
                    | Phase::Preparing
                    | Phase::Starting
                    | Phase::Running
                    | Phase::BackingOff
            );
            let expected: Option<fn(Uid) -> Action> =
                if is_active { Some(Action::Halt) } else { None };
            check(Some(HALTED), Some(phase), ListState::Complete, expected);
        }
        check(Some(HALTED), None, ListState::Complete, Some(Action::Halt));
        check(Some(RUNNING), Some(Phase::Halted), ListState::Complete, Some(Action::Begin));
    }

    #[test]
    fn a_pod_that_ended_before_does_not_run_again() {
        check(Some(TERMINAL), None, ListState::Complete, None);
    }

    #[test]
    fn a_terminal_pod_that_still_runs_is_stopped() {
        for phase in Phase::ALL {
            let is_active = matches!(phase, Phase::Preparing | Phase::Running | Phase::BackingOff);
            let expected: Option<fn(Uid) -> Action> = is_active.then_some(Action::Abandon);
            check(Some(TERMINAL), Some(phase), ListState::Incomplete, expected);
        }
    }

    #[test]
    fn a_deleted_pod_is_stopped_once_and_released_if_it_has_no_sandbox() {
        check(Some(DELETING), None, ListState::Complete, Some(Action::Release));
        for phase in Phase::ALL {
            let expected: Option<fn(Uid) -> Action> =
                if phase.is_terminating() { None } else { Some(Action::Stop) };
            check(Some(DELETING), Some(phase), ListState::Complete, expected);
        }
    }

    #[test]
    fn an_unlisted_pod_is_checked_only_once_the_list_is_complete() {
        for phase in Phase::ALL {
            check(None, Some(phase), ListState::Incomplete, None);
            let expected: Option<fn(Uid) -> Action> =
                if phase.is_terminating() { None } else { Some(Action::ConfirmDeleted) };
            check(None, Some(phase), ListState::Complete, expected);
        }
    }
}
