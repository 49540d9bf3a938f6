//! Admission of horizontal pod autoscalers: a write activates one, and its author must be allowed to scale the target.

use boss_proto::{autoscaling, key::Key, v1::HorizontalPodAutoscaler};
use boss_raft_state::{ApplyVersion, rbac::Attributes};
use boss_server_access::error::Refusal;

use super::AdmissionContext;

impl AdmissionContext<'_> {
    /// Sets `spec.active`.
    pub(super) fn activate_autoscaler(&self, scaler: &mut HorizontalPodAutoscaler) {
        if let Some(spec) = &mut scaler.spec {
            spec.active = self.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS;
        }
    }

    /// The controller scales with the servers' permissions, so the caller's permission to scale the
    /// target is checked here.
    pub(super) fn authorize_scaling(
        &self,
        key: &Key,
        old: Option<&HorizontalPodAutoscaler>,
        scaler: &HorizontalPodAutoscaler,
    ) -> Result<(), Refusal> {
        let Some(spec) = &scaler.spec else { return Ok(()) };
        if !spec.active || old.is_some_and(|old| old.spec == scaler.spec) {
            return Ok(());
        }
        let Some(target) = autoscaling::target(&key.namespace, spec) else { return Ok(()) };
        // Permission to write the whole workload includes its replica count.
        let is_allowed = ["patch", "update"].into_iter().any(|verb| {
            let on_target = || Attributes::for_object(verb, &target);
            [on_target().with_subresource("scale"), on_target()]
                .iter()
                .any(|attributes| self.view.authorize(self.caller, attributes).allowed)
        });
        if is_allowed {
            return Ok(());
        }
        let reason = format!(
            "the autoscaler scales {target}, which needs the permission to patch {}/scale",
            target.kind.plural()
        );
        Err(Refusal::Forbidden { reason })
    }
}
