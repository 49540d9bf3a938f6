//! Computes a pod's next action and its time, from its expiry and recovery policy. Pure.

use boss_proto::{
    hibernation,
    inodes::{self, Cause},
    intent::{PodPhase, RunState},
    lifetime::{
        self, ExpiryAction, InfrastructureFailure, RECOVERY_SECONDS_DEFAULT, RecoveryPolicy,
    },
    pod_restart,
    recovery::{FIRST_SANDBOX_ID, first_sandbox_id},
    snapshots,
    v1::{Expiry, Pod, PodSpec},
};
use boss_server_objects::{
    derived_pod::{self, BOX_ID, Derivation, RESET_ID},
    snapshots::rollback::ROLLBACK,
};

/// How long before its expiry a pod gets a warning, or half of its lifetime if that is less.
const WARNING_MS: u64 = 60_000;
/// The first postponement of an expiry. Later ones are half of the pause so far.
const POSTPONEMENT_MIN_MS: u64 = 10_000;
/// The longest pause that is made up for. An abandoned pod may never wake, and must still expire.
const POSTPONED_MS_MAX: u64 = 3_600_000;
/// The cause recorded for a pod that is recreated on request.
pub(super) const RESET: &str = "Reset";
/// The cause recorded for a pod that is restored from a snapshot.
pub(super) const RESTORE: &str = "Restore";
/// The cause recorded for a pod that is recreated after a failure with the files of a scheduled
/// snapshot.
pub(super) const RECOVERY: &str = "Recovery";

/// An action on a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodAction {
    /// Warn that the pod expires at this time.
    Warn(ExpiryAction, u64),
    Expire(ExpiryAction),
    /// Postpone the expiry by these milliseconds.
    Postpone(u64),
    /// Stop the pod before a reset, so that the old and the new pod never use the same volumes and
    /// ports at once.
    StopForReset,
    /// Recreate the pod for this cause.
    Recreate(&'static str),
}

/// This leader's in-memory state of a pod. A new leader may warn again, and restarts the recovery
/// delay and the postponements.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PodState {
    /// The expiry time for which a warning was recorded.
    pub(super) warned_for_ms: Option<u64>,
    pub(super) failed_since_ms: Option<u64>,
    /// Since when the pod is hibernated to make room, and how far its expiry was postponed for that.
    pub(super) pause: Option<(u64, u64)>,
}

/// Returns the pod's next action, with its time.
pub(super) fn next_action(
    pod: &Pod,
    state: &mut PodState,
    now_ms: u64,
) -> Option<(u64, PodAction)> {
    let spec = pod.spec.as_ref()?;
    // A due expiry takes precedence, however long a recovery has been due.
    let actions = [
        expiry_action(pod, spec, state),
        postponement(pod, spec, state, now_ms),
        recovery_action(pod, spec, state, now_ms),
    ];
    actions.into_iter().flatten().min_by_key(|(at_ms, _)| now_ms.max(*at_ms))
}

fn expiry_action(pod: &Pod, spec: &PodSpec, pod_state: &PodState) -> Option<(u64, PodAction)> {
    let expiry = spec.expiry.as_ref()?;
    let at_ms = lifetime::expires_at_ms(spec)?;
    let action = ExpiryAction::of(expiry)?;
    let state = RunState::of(spec).ok()?;
    let has_ended = PodPhase::of(pod).is_terminal();
    let is_applicable = match action {
        ExpiryAction::Delete => true,
        // A stopped pod is hibernated while it moves.
        ExpiryAction::Stop => {
            !has_ended && hibernation::lasting_run_state(pod) != Some(RunState::Stopped)
        }
        ExpiryAction::Suspend => !has_ended && state == RunState::Running,
    };
    is_applicable.then(|| {
        if pod_state.warned_for_ms == Some(at_ms) {
            (at_ms, PodAction::Expire(action))
        } else {
            (at_ms.saturating_sub(warning_ms(expiry)), PodAction::Warn(action, at_ms))
        }
    })
}

/// A pause that Boss has chosen does not use up the pod's lifetime. The expiry is postponed in advance,
/// so that no reader of the pod ever finds it expired.
fn postponement(
    pod: &Pod,
    spec: &PodSpec,
    state: &mut PodState,
    now_ms: u64,
) -> Option<(u64, PodAction)> {
    let pause = state.pause.take();
    let is_paused = inodes::automatic_cause(pod) == Some(Cause::Eviction);
    lifetime::expires_at_ms(spec).filter(|at_ms| is_paused && *at_ms > now_ms)?;
    let (since_ms, postponed_ms) = *state.pause.insert(pause.unwrap_or((now_ms, 0)));
    let step_ms = (postponed_ms / 2).max(POSTPONEMENT_MIN_MS).min(POSTPONED_MS_MAX - postponed_ms);
    (step_ms > 0).then_some((since_ms + postponed_ms, PodAction::Postpone(step_ms)))
}

fn warning_ms(expiry: &Expiry) -> u64 {
    match u64::from(expiry.after_seconds) * 1_000 {
        0 => WARNING_MS,
        lifetime_ms => WARNING_MS.min(lifetime_ms / 2),
    }
}

fn recovery_action(
    pod: &Pod,
    spec: &PodSpec,
    state: &mut PodState,
    now_ms: u64,
) -> Option<(u64, PodAction)> {
    let since_ms = state.failed_since_ms.take();
    let recovery = spec.recovery.as_ref().filter(|_| pod_restart::workload(pod).is_none())?;
    let should_stop = RunState::of(spec) == Ok(RunState::Stopped);
    let phase = PodPhase::of(pod);
    let cannot_be_stopped = phase.is_terminal() || phase == PodPhase::Unknown;
    if recovery.reset {
        let has_stopped = should_stop && phase == PodPhase::Pending;
        return if cannot_be_stopped || has_stopped || spec.node_name.is_empty() {
            let cause = if snapshots::is_restoring(pod) { RESTORE } else { RESET };
            Some((0, PodAction::Recreate(cause)))
        } else {
            (!should_stop).then_some((0, PodAction::StopForReset))
        };
    }
    let failure = InfrastructureFailure::of(pod).filter(|failure| match failure {
        InfrastructureFailure::NodeLost
        | InfrastructureFailure::SandboxLost
        | InfrastructureFailure::ImageUnavailable
        | InfrastructureFailure::Evicted => true,
        InfrastructureFailure::OutOfMemory | InfrastructureFailure::Expired => false,
    })?;
    // Do not recreate a stopped or hibernated pod: its files become available again if its node recovers.
    let is_at_rest =
        should_stop || (RunState::of(spec) == Ok(RunState::Hibernated) && !phase.is_terminal());
    if recovery.policy.parse() != Ok(RecoveryPolicy::Recreate) || is_at_rest || !cannot_be_stopped {
        return None;
    }
    let since_ms = *state.failed_since_ms.insert(since_ms.unwrap_or(now_ms));
    let delay_s = recovery.after_seconds.unwrap_or(RECOVERY_SECONDS_DEFAULT);
    Some((since_ms + u64::from(delay_s) * 1_000, PodAction::Recreate(failure.as_str())))
}

/// Returns the pod with a later expiry.
pub(super) fn postponed(pod: &Pod, by_ms: u64) -> Option<Pod> {
    let mut pod = pod.clone();
    let spec = pod.spec.as_mut()?;
    let at_ms = lifetime::expires_at_ms(spec)?.saturating_add(by_ms);
    spec.expiry.as_mut()?.expires_at = Some(lifetime::timestamp(at_ms));
    Some(pod)
}

/// Builds the pod that replaces `old`, with annotations that record this. It keeps the expiry time.
/// If that time has passed, a reset starts `expiry.afterSeconds` again.
pub(super) fn successor(old: &Pod, cause: &str, now_ms: u64) -> Pod {
    let mut pod = derived_pod::derive(old, Derivation::Successor);
    let old_uid = old.metadata.as_ref().map(|metadata| metadata.uid.clone()).unwrap_or_default();
    let keeps_sandbox_id = [RESTORE, RECOVERY].contains(&cause);
    if !keeps_sandbox_id {
        let id = old_uid.rsplit('-').next().unwrap_or_default();
        let metadata = pod.metadata.get_or_insert_default();
        metadata.annotations.insert(RESET_ID.to_owned(), id.to_owned());
        metadata.annotations.insert(FIRST_SANDBOX_ID.to_owned(), first_sandbox_id(old).to_owned());
        if let Some(box_id) = metadata.labels.get_mut(BOX_ID) {
            id.clone_into(box_id);
        }
    }
    let new_annotations = &mut pod.metadata.get_or_insert_default().annotations;
    new_annotations.remove(ROLLBACK);
    let count: u32 = new_annotations
        .get(lifetime::RECREATIONS)
        .and_then(|count| count.parse().ok())
        .unwrap_or(0);
    new_annotations.insert(lifetime::RECREATIONS.to_owned(), count.saturating_add(1).to_string());
    new_annotations.insert(lifetime::REPLACES.to_owned(), old_uid);
    new_annotations.insert(lifetime::RECREATED_FOR.to_owned(), cause.to_owned());
    // An E2B sandbox's id and public URLs consist of the pod's name, and must not lead to another
    // sandbox.
    if !keeps_sandbox_id && new_annotations.remove(boss_proto::annotations::E2B_SANDBOX).is_some() {
        new_annotations.remove(boss_proto::annotations::PUBLIC_PORTS);
    }
    let spec = pod.spec.get_or_insert_default();
    let has_expired = lifetime::expires_at_ms(spec).is_some_and(|at_ms| at_ms <= now_ms);
    if has_expired && [RESET, RESTORE].contains(&cause) {
        derived_pod::renew_expiry(spec);
    }
    pod
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    fn pod(spec: &str, status: &str) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, uid: u}}\nspec: {{nodeName: n1, {spec}}}\nstatus: {{{status}}}"
        );
        Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn foreign_ids_survive_a_restore_but_neither_a_reset_nor_a_recovery() {
        let mut old = pod("recovery: {policy: Recreate}", "");
        let metadata = old.metadata.as_mut().unwrap();
        metadata.uid = "6f1c2a9e-3b7d-4c58-9a10-0123456789ab".to_owned();
        metadata.labels.insert(BOX_ID.to_owned(), "old".to_owned());
        metadata.annotations.insert(RESET_ID.to_owned(), "old".to_owned());
        for (cause, id) in [(RESTORE, "old"), (RESET, "0123456789ab"), ("NodeLost", "0123456789ab")]
        {
            let new = successor(&old, cause, 0).metadata.unwrap();
            assert_eq!([&*new.labels[BOX_ID], &*new.annotations[RESET_ID]], [id, id], "{cause}");
        }
    }

    #[test]
    fn a_pod_that_was_hibernated_to_make_room_expires_an_hour_late_if_it_never_wakes() {
        let mut paused =
            pod("runState: Hibernated, expiry: {expiresAt: '1970-01-01T00:00:05Z'}", "");
        inodes::mark_automatic(&mut paused, Cause::Eviction);
        hibernation::update_progress(&mut paused, |progress| {
            (progress.generation, progress.previous_run_state) = (1, "Running".to_owned());
        });
        let (mut state, mut now_ms, mut writes) = (PodState::default(), 0, 0);
        loop {
            let (at_ms, action) = next_action(&paused, &mut state, now_ms).unwrap();
            now_ms = now_ms.max(at_ms);
            match action {
                PodAction::Warn(_, at_ms) => state.warned_for_ms = Some(at_ms),
                PodAction::Postpone(by_ms) => {
                    paused = postponed(&paused, by_ms).unwrap();
                    state.pause.as_mut().unwrap().1 += by_ms;
                    writes += 1;
                }
                _ => break,
            }
        }
        assert_eq!((now_ms, writes), (5_000 + POSTPONED_MS_MAX, 15));
    }

    #[test]
    fn each_expiry_causes_one_warning_and_one_action() {
        use ExpiryAction::{Delete, Stop, Suspend};
        for (extra_fields, state, phase, warned, expected) in [
            ("", "Running", "Running", None, Some((60_000, PodAction::Warn(Delete, 120_000)))),
            (
                "afterSeconds: 10",
                "Running",
                "Running",
                Some(7),
                Some((115_000, PodAction::Warn(Delete, 120_000))),
            ),
            ("", "Stopped", "Failed", Some(120_000), Some((120_000, PodAction::Expire(Delete)))),
            (
                "action: Stop",
                "Suspended",
                "Running",
                Some(120_000),
                Some((120_000, PodAction::Expire(Stop))),
            ),
            ("action: Stop", "Stopped", "Pending", None, None),
            ("action: Stop", "Running", "Succeeded", None, None),
            (
                "action: Suspend",
                "Running",
                "Running",
                Some(120_000),
                Some((120_000, PodAction::Expire(Suspend))),
            ),
            ("action: Suspend", "Stopped", "Pending", None, None),
        ] {
            let spec = format!(
                "runState: {state}, expiry: {{expiresAt: '1970-01-01T00:02:00Z', {extra_fields}}}"
            );
            let mut pod_state = PodState { warned_for_ms: warned, ..PodState::default() };
            let action = next_action(&pod(&spec, &format!("phase: {phase}")), &mut pod_state, 0);
            assert_eq!(action, expected, "{spec} {phase}");
        }
    }

    #[test]
    fn a_failed_pod_is_recreated_after_its_delay_unless_its_node_comes_back() {
        const RECREATE: &str = "recovery: {policy: Recreate, afterSeconds: 5}";
        const LOST: &str = "phase: Unknown, infrastructureFailure: NodeLost";
        let mut state = PodState::default();
        let mut due = |spec: &str, status: &str, now_ms| {
            next_action(&pod(spec, status), &mut state, now_ms).map(|(at_ms, _)| at_ms)
        };
        assert_eq!(due(RECREATE, LOST, 1_000), Some(6_000));
        assert_eq!(due(RECREATE, LOST, 2_000), Some(6_000));
        assert_eq!(due(RECREATE, "phase: Running", 3_000), None);
        assert_eq!(due(RECREATE, LOST, 4_000), Some(9_000));
        assert_eq!(due("recovery: {policy: Manual}", LOST, 0), None);
        assert_eq!(due(&format!("runState: Stopped, {RECREATE}"), LOST, 0), None);
        assert_eq!(due(RECREATE, "phase: Failed", 0), None);
        assert_eq!(due(RECREATE, "phase: Failed, infrastructureFailure: OutOfMemory", 0), None);
    }

    #[test]
    fn a_reset_first_stops_a_reachable_pod_and_the_successor_records_its_predecessor() {
        for (state, phase, expected) in [
            ("Running", "Running", Some(PodAction::StopForReset)),
            ("Stopped", "Running", None),
            ("Stopped", "Pending", Some(PodAction::Recreate(RESET))),
            ("Running", "Unknown", Some(PodAction::Recreate(RESET))),
        ] {
            let old = pod(
                &format!("runState: {state}, recovery: {{reset: true}}"),
                &format!("phase: {phase}"),
            );
            assert_eq!(
                next_action(&old, &mut PodState::default(), 0).map(|(_, action)| action),
                expected
            );
            let new = successor(&successor(&old, RESET, 0), RESET, 0);
            assert_eq!(new.spec, Some(PodSpec::default()));
            assert_eq!(new.metadata.unwrap().annotations[lifetime::RECREATIONS], "2");
        }
    }
}
