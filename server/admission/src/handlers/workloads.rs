//! The admission handlers of workloads, their autoscalers and their disruption budgets.

use boss_proto::v1;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{
    Report,
    validate::{autoscaler, disruption_budget, pool, stateful_set, workload},
};

impl Handler for v1::ReplicaSet {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        workload::check_replica_set(self.spec.as_ref(), report);
        if let Some(old) = request.old::<Self>() {
            workload::check_selector_unchanged(
                old.spec.as_ref().map(|spec| &spec.selector),
                self.spec.as_ref().map(|spec| &spec.selector),
                report,
            );
        }
    }
}

impl Handler for v1::Deployment {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        workload::check_deployment(self.spec.as_ref(), report);
        if let Some(old) = request.old::<Self>() {
            workload::check_selector_unchanged(
                old.spec.as_ref().map(|spec| &spec.selector),
                self.spec.as_ref().map(|spec| &spec.selector),
                report,
            );
        }
    }
}

impl Handler for v1::DaemonSet {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        workload::check_daemon_set(self.spec.as_ref(), report);
        if let Some(old) = request.old::<Self>() {
            workload::check_selector_unchanged(
                old.spec.as_ref().map(|spec| &spec.selector),
                self.spec.as_ref().map(|spec| &spec.selector),
                report,
            );
        }
    }
}

impl Handler for v1::StatefulSet {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        stateful_set::check(self, report);
        if let Some(old) = request.old::<Self>() {
            stateful_set::check_change(old, self, report);
        }
    }

    fn finalize(&mut self, request: &Request<'_>) {
        if request.is_create
            && let Some(spec) = &self.spec
        {
            let field = |index| format!("spec.volumeClaimTemplates[{index}].spec");
            request.context.warn_about_claims(&spec.volume_claim_templates, field);
        }
    }
}

impl Handler for v1::Job {
    fn mutate(&mut self, request: &Request<'_>, _report: &mut Report) {
        // Earlier releases ignored `managedBy`, and applying the same manifest again must succeed.
        let mut preserved =
            request.stored.iter().flat_map(|stored| stored.metadata().preserved_fields.keys());
        if preserved.any(|path| path.ends_with("managedBy"))
            && let (Some(spec), Some(Self { spec: Some(old), .. })) =
                (&mut self.spec, request.old::<Self>())
        {
            spec.managed_by.clone_from(&old.managed_by);
        }
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        workload::check_job(self.spec.as_ref(), report);
        if let Some(old) = request.old::<Self>() {
            workload::check_job_change(old, self, report);
        }
    }
}

impl Handler for v1::CronJob {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        workload::check_cron_job(self.spec.as_ref(), report);
    }
}

impl Handler for v1::SandboxPool {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        pool::check(self.spec.as_ref(), report);
    }
}

// Revisions are built from templates that were already validated.
impl Handler for v1::ControllerRevision {}

impl Handler for v1::HorizontalPodAutoscaler {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        request.context.activate_autoscaler(self);
        Ok(())
    }

    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        autoscaler::check(self, report);
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        request.context.authorize_scaling(request.key, request.old(), self)
    }
}

impl Handler for v1::PodDisruptionBudget {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        disruption_budget::check(self, report);
    }
}
