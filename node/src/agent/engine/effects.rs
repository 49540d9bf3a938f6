//! Carries out the effects of a whole pod's life cycle: stop, deletion and completion.

use std::time::Duration;

use boss_proto::{ids::Uid, intent::Reason, pod_restart, quantity::Bytes};

use super::{Engine, is_deleting, is_held};
use crate::agent::{
    engine::lifecycle::{Effect, Event, Phase, step},
    intent::Refusal,
    status::{self, events::Severity},
};

/// For a pod that has more of the disk than it may: meanwhile it can write on.
pub(super) const DISK_GRACE_MAX: Duration = Duration::from_secs(5);

impl Engine {
    pub(super) fn end_for_disk(&mut self, uid: &Uid, bytes: u64, bytes_max: u64) {
        let message = format!(
            "its files take {} of the disk, more than limits.disk allows: {}",
            status::size(bytes),
            Bytes(bytes_max)
        );
        self.end_for_room(uid, Reason::DiskLimitExceeded, message);
    }

    /// The pod has failed, whatever its restart policy: started again it would write on.
    pub(super) fn end_for_room(&mut self, uid: &Uid, reason: Reason, message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.grace = pod.grace.min(DISK_GRACE_MAX);
        self.fail(uid, reason, message);
    }

    pub(super) fn end_for_age(&mut self, uid: &Uid) {
        let spec = self.wanted.get(uid).and_then(|pod| pod.spec.as_ref());
        let seconds = spec.and_then(|spec| spec.active_deadline_seconds).unwrap_or_default();
        let message = format!("it was not over within activeDeadlineSeconds, which is {seconds}");
        self.fail(uid, Reason::DeadlineExceeded, message);
    }

    fn fail(&mut self, uid: &Uid, reason: Reason, message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.whole.is_some() || pod.must_end() {
            return;
        }
        pod.refusal = Some(Refusal { reason, message: message.clone() });
        self.emit(uid, Severity::Warning, reason.as_str(), message);
        self.sync_pod(uid);
    }

    /// Tells when the pod has had the time that it was given, which begins when it gets its node.
    pub(super) fn watch_age(&mut self, uid: &Uid) {
        let (Some(wanted), Some(pod)) = (self.wanted.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let seconds = wanted.spec.as_ref().and_then(|spec| spec.active_deadline_seconds);
        let Some(seconds) = seconds.filter(|_| pod.whole.is_none()) else { return };
        let placed = wanted.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
        let now_ms = self.parts.clock.unix_millis();
        let placed_ms =
            placed.map_or(now_ms, |at| u64::try_from(at.seconds).unwrap_or_default() * 1_000);
        let age = Duration::from_millis(now_ms.saturating_sub(placed_ms));
        let left = Duration::from_secs(seconds.into()).saturating_sub(age);
        self.sandbox_tasks.watch_age(pod, seconds, left);
    }

    /// Something happens to the pod as a whole.
    pub(super) fn apply(&mut self, uid: &Uid, event: Event) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let before = pod.phase();
        let (phase, effects) = step(before, event);
        if effects.is_empty() {
            return;
        }
        tracing::debug!(pod = %uid, from = ?before, ?event, to = ?phase, "step");
        pod.set_phase(phase);
        for effect in effects {
            self.perform(uid, effect);
        }
    }

    pub(super) fn perform(&mut self, uid: &Uid, effect: Effect) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        match effect {
            Effect::Halt => self.sandbox_tasks.halt(pod),
            Effect::Stop => self.sandbox_tasks.stop(pod),
            Effect::Remove => {
                self.parts.index.begin_deletion(uid);
                self.sandbox_tasks.remove(pod);
            }
            Effect::Report => self.report(uid),
            Effect::Release => self.leave(uid),
            // Those are of single containers.
            Effect::Prepare | Effect::Start | Effect::WatchForEnd | Effect::ArmBackoff => {}
        }
    }

    /// Nothing of the pod runs any more; its output and its files stay until it is deleted.
    pub(super) fn finish(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.set_phase(Phase::Ended);
        pod.status_changed = true;
        self.parts.index.end(uid);
        self.parts.accounts.forget(uid);
        self.parts.resources.release_network(uid);
        if self.parts.volumes.has(uid) {
            let is_alone =
                self.wanted.get(uid).is_some_and(|it| pod_restart::workload(it).is_none());
            // A pod that was ended for the disk space that it takes must give that back.
            let may_keep = pod.refusal.as_ref().is_none_or(|refusal| {
                refusal.is_temporary() || refusal.reason == Reason::DeadlineExceeded
            });
            self.sandbox_tasks.remove_volumes(pod, is_alone && may_keep);
        }
    }

    pub(super) fn report(&self, uid: &Uid) {
        let (Some(here), Some(wanted)) = (self.pods.get(uid), self.wanted.get(uid)) else { return };
        let phase = here.phase();
        let has_gone = phase == Phase::Gone && is_held(wanted);
        if is_deleting(wanted) && phase.is_leaving() && !has_gone {
            return;
        }
        let now_ms = self.parts.clock.unix_millis();
        let mut status = status::pod_status(&here.facts(wanted, &self.parts, now_ms));
        status.files_reset_at = status::timestamp(here.files_reset_at_us);
        here.sleep.describe(&mut status);
        super::remote::describe(here, &mut status);
        self.parts.reporter.submit(uid.clone(), wanted.clone(), status);
    }

    /// Nothing is left here. The registry hears of it if the pod was deleted there; else the pod is forgotten.
    fn leave(&mut self, uid: &Uid) {
        self.parts.index.remove(uid);
        self.parts.accounts.forget(uid);
        if self.wanted.contains_key(uid) {
            self.release(uid);
        } else {
            self.pods.remove(uid);
        }
    }

    pub(super) fn emit(
        &self,
        uid: &Uid,
        severity: Severity,
        reason: &str,
        message: impl Into<String>,
    ) {
        if let Some(pod) = self.wanted.get(uid) {
            self.parts.events.emit(pod, severity, reason, message);
        }
    }
}
