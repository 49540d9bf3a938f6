//! Carries out the effects of a whole pod's life cycle: stop, deletion and completion.

use std::time::Duration;

use boss_node_services::{events::Severity, intent::Refusal};
use boss_proto::{ids::Uid, intent::Reason, pod_restart, quantity::Bytes};

use super::{Engine, has_finalizers, is_deleting};
use crate::{
    lifecycle::{Effect, Event, Phase, step},
    status,
};

/// The maximum grace period of a pod that exceeds its disk limit, since it can keep writing
/// meanwhile.
pub(super) const DISK_GRACE_PERIOD_MAX: Duration = Duration::from_secs(5);

impl Engine {
    pub(super) fn fail_for_disk_limit(&mut self, uid: &Uid, bytes: u64, bytes_max: u64) {
        let message = format!(
            "the container's files use {} of disk space, more than limits.disk allows: {}",
            status::size(bytes),
            Bytes(bytes_max)
        );
        self.fail_for_disk_usage(uid, Reason::DiskLimitExceeded, message);
    }

    /// Fails the pod whatever its restart policy: after a restart it would keep writing.
    pub(super) fn fail_for_disk_usage(&mut self, uid: &Uid, reason: Reason, message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.grace = pod.grace.min(DISK_GRACE_PERIOD_MAX);
        self.fail(uid, reason, message);
    }

    /// Fails the pods that get an I/O error from their image, so that it is not blamed on their programs.
    pub(super) fn fail_for_image(&mut self, failure: &boss_node_images::ReadFailure) {
        for (uid, image) in self.deps.resources.readers(failure) {
            let Some(pod) = self.pods.get_mut(&uid) else { continue };
            let is_running = pod.phase() == Phase::Running && !pod.hibernation.holds_files();
            if is_running || failure.cgroups.contains(uid.as_str()) {
                pod.grace = Duration::ZERO;
                let message = format!("cannot read the image {image}: {}", failure.cause);
                self.fail(&uid, Reason::ImageUnavailable, message);
            }
        }
    }

    pub(super) fn fail_for_deadline(&mut self, uid: &Uid) {
        let spec = self.desired.get(uid).and_then(|pod| pod.spec.as_ref());
        let seconds = spec.and_then(|spec| spec.active_deadline_seconds).unwrap_or_default();
        let message =
            format!("the pod did not finish within activeDeadlineSeconds, which is {seconds}");
        self.fail(uid, Reason::DeadlineExceeded, message);
    }

    fn fail(&mut self, uid: &Uid, reason: Reason, message: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.pod_phase.is_some() || pod.must_terminate() {
            return;
        }
        pod.refusal = Some(Refusal { reason, message: message.clone() });
        self.emit(uid, Severity::Warning, reason.as_str(), message);
        self.sync_pod(uid);
    }

    /// Arms the timer for `activeDeadlineSeconds`, which counts from when the pod was scheduled.
    pub(super) fn watch_deadline(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let seconds = desired.spec.as_ref().and_then(|spec| spec.active_deadline_seconds);
        let Some(seconds) = seconds.filter(|_| pod.pod_phase.is_none()) else { return };
        let scheduled_at = desired.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
        let now_ms = self.deps.clock.unix_millis();
        let scheduled_ms = scheduled_at
            .map_or(now_ms, |time| u64::try_from(time.seconds).unwrap_or_default() * 1_000);
        let age = Duration::from_millis(now_ms.saturating_sub(scheduled_ms));
        let remaining = Duration::from_secs(seconds.into()).saturating_sub(age);
        self.sandbox_tasks.watch_deadline(pod, seconds, remaining);
    }

    /// Applies an event to the pod as a whole.
    pub(super) fn apply(&mut self, uid: &Uid, event: Event) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let previous_phase = pod.phase();
        let (phase, effects) = step(previous_phase, event);
        if effects.is_empty() {
            return;
        }
        tracing::debug!(pod = %uid, from = ?previous_phase, ?event, to = ?phase, "step");
        pod.set_phase(phase);
        for effect in effects {
            self.perform(uid, effect);
        }
    }

    pub(super) fn perform(&mut self, uid: &Uid, effect: Effect) {
        if matches!(effect, Effect::Remove) {
            self.save_final_record(uid);
        }
        let Some(pod) = self.pods.get_mut(uid) else { return };
        match effect {
            Effect::Halt => self.sandbox_tasks.halt(pod),
            Effect::Stop => self.sandbox_tasks.stop(pod),
            Effect::Remove => {
                self.deps.index.begin_deletion(uid);
                self.sandbox_tasks.remove(pod);
            }
            Effect::Report => self.report(uid),
            Effect::Release => self.drop_pod(uid),
            // These apply to single containers.
            Effect::Prepare | Effect::Start | Effect::WatchForExit | Effect::ArmBackoff => {}
        }
    }

    /// Completes a pod whose containers have all exited. Its logs and files stay until it is
    /// deleted.
    pub(super) fn finish(&mut self, uid: &Uid) {
        self.save_ended_record(uid);
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.set_phase(Phase::Ended);
        pod.status_changed = true;
        self.deps.index.end(uid);
        self.deps.accounts.remove_token(uid);
        self.deps.resources.release_network(uid);
        if self.deps.volumes.is_tracked(uid) {
            let is_standalone =
                self.desired.get(uid).is_some_and(|pod| pod_restart::workload(pod).is_none());
            // A pod that was terminated for its disk usage must free that space.
            let may_keep = pod.refusal.as_ref().is_none_or(|refusal| {
                refusal.is_temporary() || refusal.reason == Reason::DeadlineExceeded
            });
            self.sandbox_tasks.remove_volumes(pod, is_standalone && may_keep);
        }
    }

    pub(super) fn report(&self, uid: &Uid) {
        let (Some(local), Some(desired)) = (self.pods.get(uid), self.desired.get(uid)) else {
            return;
        };
        let phase = local.phase();
        let awaits_finalizers = phase == Phase::Gone && has_finalizers(desired);
        if !local.has_status()
            || (is_deleting(desired) && phase.is_terminating() && !awaits_finalizers)
        {
            return;
        }
        let now_ms = self.deps.clock.unix_millis();
        let mut status = status::pod_status(&local.status_inputs(desired, &self.deps, now_ms));
        status.files_reset_at = boss_node_services::events::timestamp(local.files_reset_at_us);
        local.suspension.apply_to_status(&mut status);
        local.apply_hibernation_to_status(desired, &mut status, now_ms);
        local.apply_inodes_to_status(desired, &mut status, now_ms);
        local.apply_stopped_move_to_status(desired, &mut status);
        local.apply_resize_to_status(desired, &mut status, now_ms);
        super::remote::override_status(local, &mut status);
        self.deps.reporter.submit(uid.clone(), desired.clone(), status);
    }

    /// Drops a pod that has nothing left on this node. If its object still exists, the pod is
    /// released in the registry.
    fn drop_pod(&mut self, uid: &Uid) {
        self.deps.index.remove(uid);
        self.update_record(uid, |record| record.is_removed = true);
        self.deps.accounts.remove_token(uid);
        if self.desired.contains_key(uid) {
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
        if let Some(pod) = self.desired.get(uid) {
            self.deps.events.emit(pod, severity, reason, message);
        }
    }
}
