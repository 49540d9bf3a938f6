//! Defaults and validates a pod's expiry, idle policy and recovery. Durations are measured on the
//! leader's clock.

use boss_proto::{
    bind_mounts,
    hibernation::Location,
    intent::RunState,
    key::Key,
    lifetime::{
        self, EXPIRY_SECONDS_MAX, ExpiryAction, RECOVERY_SECONDS_MAX, RecoveryPolicy, expires_at_ms,
    },
    object::Resource,
    pod_restart,
    quantity::MilliCpu,
    snapshots,
    v1::{Expiry, Object, Pod, PodSpec},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;
use boss_server_objects::snapshots::rollback::ROLLBACK;

use super::{AdmissionContext, Report};

/// The latest time that RFC 3339 can represent.
const UNIX_SECONDS_MAX: i64 = 253_402_300_799;

impl AdmissionContext<'_> {
    /// Sets the expiry time of a pod that is created or updated.
    pub(super) fn fill_lifetime(&self, stored: Option<&Pod>, pod: &mut Pod, report: &mut Report) {
        check_reset(stored, pod, report);
        let Some(spec) = &mut pod.spec else { return };
        carry_over_rollback(stored.and_then(|stored| stored.spec.as_ref()), spec, report);
        if let Some(before) = stored.and_then(|stored| stored.spec.as_ref()) {
            carry_over_expiry(before, spec, self.inputs.now_ms, report);
        }
        lifetime::arm(spec, self.inputs.now_ms);
        if let Some(before) = stored.and_then(|stored| stored.spec.as_ref()) {
            check_expired_reset(before, spec, self.inputs.now_ms, report);
        }
    }

    /// Requires the permission to delete the pod for a change that deletes or recreates it sooner.
    pub(super) fn check_lifetime_shortening(
        &self,
        key: &Key,
        stored: &Pod,
        pod: &Pod,
    ) -> Result<(), Refusal> {
        if !loses_data_sooner(stored, pod) {
            return Ok(());
        }
        self.authorize(&Attributes::for_object("delete", key))
    }

    /// Submits such a change to the policies and webhooks on deletion too, as a dry run.
    pub(super) fn check_implied_deletion(
        &self,
        key: &Key,
        old: Option<&Object>,
        object: &Object,
    ) -> Result<(), Refusal> {
        let pods = old.and_then(Pod::from_object).zip(Pod::from_object(object));
        if !pods.is_some_and(|(stored, pod)| loses_data_sooner(stored, pod)) {
            return Ok(());
        }
        self.review_implied_deletion(key)
    }
}

fn loses_data_sooner(stored: &Pod, pod: &Pod) -> bool {
    let deadlines = |pod: &Pod| pod.spec.as_ref().map(DataLossDeadlines::from_spec);
    deadlines(stored).zip(deadlines(pod)).is_some_and(|(before, after)| {
        after.deleted_ms < before.deleted_ms || after.recreated_s < before.recreated_s
    })
}

/// The deadlines at which a pod is deleted or recreated, and so loses its data. The maximum value
/// means never.
struct DataLossDeadlines {
    deleted_ms: u64,
    /// The delay after a failure; negative for a reset.
    recreated_s: i64,
}

impl DataLossDeadlines {
    fn from_spec(spec: &PodSpec) -> Self {
        let deletes_on_expiry =
            spec.expiry.as_ref().and_then(ExpiryAction::of) == Some(ExpiryAction::Delete);
        let recreated_s = match &spec.recovery {
            Some(recovery) if recovery.reset => -1,
            Some(recovery) if recovery.policy == RecoveryPolicy::Recreate.as_str() => {
                recovery.after_seconds.unwrap_or(lifetime::RECOVERY_SECONDS_DEFAULT).into()
            }
            Some(_) | None => i64::MAX,
        };
        Self {
            deleted_ms: expires_at_ms(spec).filter(|_| deletes_on_expiry).unwrap_or(u64::MAX),
            recreated_s,
        }
    }
}

/// Keeps the stored expiry time, or clears it if it must be recomputed.
fn carry_over_expiry(stored_spec: &PodSpec, spec: &mut PodSpec, now_ms: u64, report: &mut Report) {
    let is_running = |spec: &PodSpec| RunState::of(spec) == Ok(RunState::Running);
    let is_starting = is_running(spec) && !is_running(stored_spec);
    let (Some(stored), Some(expiry)) = (&stored_spec.expiry, &mut spec.expiry) else { return };
    if expiry.expires_at.is_some() && expiry.expires_at != stored.expires_at {
        return;
    }
    let starts_expired = is_starting && expires_at_ms(stored_spec).is_some_and(|at| at <= now_ms);
    if expiry.after_seconds > 0 {
        // Reapplying a manifest does not extend the pod's lifetime.
        let is_renewed = starts_expired || expiry.after_seconds != stored.after_seconds;
        expiry.expires_at = stored.expires_at.filter(|_| !is_renewed);
    } else if starts_expired {
        let hint = "extend it first, with bossctl extend";
        report.add("spec.runState", "cannot be Running: the pod has expired", hint);
    }
}

/// Keeps the snapshot of a pending rollback exactly as long as its reset. Older clients drop the
/// field, and must not turn the rollback into a reset.
fn carry_over_rollback(stored: Option<&PodSpec>, spec: &mut PodSpec, report: &mut Report) {
    let Some(recovery) = &mut spec.recovery else { return };
    let stored = stored.and_then(|stored| stored.recovery.as_ref());
    let pending = stored.map_or("", |stored| &stored.storage_snapshot);
    let snapshot = &mut recovery.storage_snapshot;
    if snapshot.is_empty() || snapshot == pending {
        *snapshot = if recovery.reset { pending.to_owned() } else { String::new() };
    } else if !recovery.reset {
        let hint = "also set spec.recovery.reset, or use bossctl snapshot restore";
        report.add("spec.recovery.storageSnapshot", "has no effect without a reset", hint);
    }
}

/// Rejects the reset of an expired pod without `expiry.afterSeconds`, because the replacement pod
/// would expire as soon as it is created.
fn check_expired_reset(before: &PodSpec, spec: &PodSpec, now_ms: u64, report: &mut Report) {
    let is_reset = |spec: &PodSpec| spec.recovery.as_ref().is_some_and(|recovery| recovery.reset);
    let is_renewable = spec.expiry.as_ref().is_some_and(|expiry| expiry.after_seconds > 0);
    let has_expired = expires_at_ms(spec).is_some_and(|at_ms| at_ms <= now_ms);
    if is_reset(spec) && !is_reset(before) && has_expired && !is_renewable {
        let hint = "extend it first, with bossctl extend";
        report.add("spec.recovery.reset", "cannot be set: the pod has expired", hint);
    }
}

fn check_reset(stored: Option<&Pod>, pod: &Pod, report: &mut Report) {
    const FIELD: &str = "spec.recovery.reset";
    let is_reset =
        |pod: &Pod| pod.spec.iter().flat_map(|spec| &spec.recovery).any(|recovery| recovery.reset);
    if !is_reset(pod) || stored.is_some_and(is_reset) {
        return;
    }
    if stored.is_none() {
        report.add(FIELD, "can only be set on an existing pod", "remove the field");
    } else if let Some(owner) = pod_restart::workload(pod) {
        let problem = format!("cannot be set: the pod belongs to {} {}", owner.kind, owner.name);
        report.add(FIELD, problem, "delete the pod, and its workload replaces it");
    } else if stored.is_some_and(|stored| would_lose_bind_mounts(stored, pod)) {
        let problem = "cannot be set: the container would start without its bind mounts";
        report.add(FIELD, problem, "remove it with docker rm -f, and run it again");
    }
}

/// Whether the reset gives a new sandbox id to a Docker container with synchronized bind mounts.
/// `bossctl serve` knows their sources by that id only. A restore keeps it, and a fork has mere copies.
fn would_lose_bind_mounts(stored: &Pod, pod: &Pod) -> bool {
    let (Some(metadata), Some(before), Some(spec)) = (&pod.metadata, &stored.spec, &pod.spec)
    else {
        return false;
    };
    // The pod under admission has no UID yet, which `snapshots::is_restoring` would compare.
    let uid = stored.metadata.as_ref().map(|metadata| &metadata.uid);
    let is_restore = metadata.annotations.get(snapshots::RESTORING) == uid
        || spec.containers != before.containers
        || spec.recovery.iter().any(|recovery| !recovery.storage_snapshot.is_empty())
        || metadata.annotations.contains_key(ROLLBACK);
    bind_mounts::are_synchronized(pod) && !is_restore
}

/// Validates `expiry`, `idle`, `hibernation`, `moveRequest` and `recovery` in a pod or a template.
pub(super) fn check(spec: &PodSpec, report: &mut Report) {
    if let Some(expiry) = &spec.expiry {
        check_expiry("spec.expiry", expiry, report);
    }
    if let Some(idle) = &spec.idle {
        if idle.after_seconds == 0 {
            report.add("spec.idle.afterSeconds", "is 0", "use 1 or more, or remove spec.idle");
        }
        report.check_value::<MilliCpu>("spec.idle.cpu", &idle.cpu);
    }
    if let Some(policy) = &spec.hibernation {
        report.check_value::<Location>("spec.hibernation.location", &policy.location);
    }
    if let Some(request) =
        spec.move_request.as_ref().filter(|request| !request.node_name.is_empty())
    {
        report.check(
            "spec.moveRequest.nodeName",
            boss_proto::labels::check_dns_name(&request.node_name),
        );
    }
    if let Some(recovery) = &spec.recovery {
        report.check_value::<RecoveryPolicy>("spec.recovery.policy", &recovery.policy);
        if let Some(seconds) =
            recovery.after_seconds.filter(|seconds| *seconds > RECOVERY_SECONDS_MAX)
        {
            let problem = format!("is {seconds}, the maximum is {RECOVERY_SECONDS_MAX}");
            report.add("spec.recovery.afterSeconds", problem, "");
        }
    }
}

/// Validates the expiry at the path `field`.
pub(super) fn check_expiry(field: &str, expiry: &Expiry, report: &mut Report) {
    report.check_value::<ExpiryAction>(format!("{field}.action"), &expiry.action);
    if let Some(at) = expiry.expires_at
        && !((0..=UNIX_SECONDS_MAX).contains(&at.seconds) && (0..1_000_000_000).contains(&at.nanos))
    {
        report.add(format!("{field}.expiresAt"), "is not a time between 1970 and 9999", "");
    }
    let seconds = expiry.after_seconds;
    if seconds > EXPIRY_SECONDS_MAX {
        let problem = format!("is {seconds}, the maximum is {EXPIRY_SECONDS_MAX}");
        report.add(format!("{field}.afterSeconds"), problem, "");
    } else if seconds == 0 && expiry.expires_at.is_none() {
        report.add(field, "has no time", "set expiresAt or afterSeconds");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(state: &str, at_ms: Option<u64>, after_seconds: u32) -> PodSpec {
        let expires_at = at_ms.map(lifetime::timestamp);
        PodSpec {
            run_state: state.to_owned(),
            expiry: Some(Expiry { expires_at, after_seconds, action: String::new() }),
            ..PodSpec::default()
        }
    }

    #[test]
    fn an_update_keeps_the_expiry_time_unless_it_asks_for_another() {
        const NOW_MS: u64 = 50_000;
        let soon = Some(60_000);
        let past = Some(40_000);
        for (before, mut new, expected) in [
            (spec("", soon, 30), spec("", None, 30), soon),
            (spec("", soon, 30), spec("", soon, 40), Some(90_000)),
            (spec("", soon, 30), spec("", Some(70_000), 40), Some(70_000)),
            (spec("Stopped", soon, 30), spec("Running", soon, 30), soon),
            (spec("Stopped", past, 30), spec("Stopped", past, 30), past),
            (spec("Suspended", past, 30), spec("Running", past, 30), Some(80_000)),
            (spec("Stopped", past, 0), spec("Running", soon, 0), soon),
            (spec("Stopped", past, 0), spec("Running", past, 0), None),
        ] {
            let mut report = Report::default();
            carry_over_expiry(&before, &mut new, NOW_MS, &mut report);
            lifetime::arm(&mut new, NOW_MS);
            let admitted = expires_at_ms(&new).filter(|_| report.is_empty());
            assert_eq!(admitted, expected, "{:?} {:?}", before.expiry, new.expiry);
        }
    }

    #[test]
    fn the_snapshot_of_a_rollback_is_kept_exactly_as_long_as_its_reset() {
        let spec = |(reset, name): (bool, &str)| {
            let storage_snapshot = name.to_owned();
            let recovery =
                boss_proto::v1::Recovery { reset, storage_snapshot, ..Default::default() };
            PodSpec { recovery: Some(recovery), ..PodSpec::default() }
        };
        for (stored, written, expected) in [
            ((false, ""), (true, "a"), Some((true, "a"))),
            ((false, ""), (true, ""), Some((true, ""))),
            ((true, "a"), (true, ""), Some((true, "a"))),
            ((true, "a"), (true, "b"), Some((true, "b"))),
            ((true, "a"), (false, "a"), Some((false, ""))),
            ((false, ""), (false, "a"), None),
        ] {
            let (mut admitted, mut report) = (spec(written), Report::default());
            carry_over_rollback(Some(&spec(stored)), &mut admitted, &mut report);
            assert_eq!(report.is_empty().then_some(admitted), expected.map(spec), "{written:?}");
        }
    }

    #[test]
    fn durations_are_accepted_up_to_their_limits() {
        let recovering = |seconds| {
            let recovery =
                boss_proto::v1::Recovery { after_seconds: Some(seconds), ..Default::default() };
            PodSpec { recovery: Some(recovery), ..PodSpec::default() }
        };
        let idle = PodSpec { idle: Some(Default::default()), ..PodSpec::default() };
        for (spec, is_valid) in [
            (spec("", None, EXPIRY_SECONDS_MAX), true),
            (spec("", None, EXPIRY_SECONDS_MAX + 1), false),
            (spec("", None, 0), false),
            (spec("", Some(u64::MAX), 0), false),
            (recovering(RECOVERY_SECONDS_MAX), true),
            (recovering(RECOVERY_SECONDS_MAX + 1), false),
            (idle, false),
        ] {
            let mut report = Report::default();
            check(&spec, &mut report);
            assert_eq!(report.is_empty(), is_valid, "{spec:?}");
        }
    }
}
