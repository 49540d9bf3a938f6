//! The admission handlers of roles, bindings, policies and credentials.

use boss_proto::v1;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{
    Report,
    validate::{
        policy,
        rbac::{self, Scope},
        revocation,
    },
};

impl Handler for v1::Role {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        let old = request.old::<Self>().map(|old| (old.confirmed, &*old.rules));
        self.confirmed = request.context.confirms(&self.rules, old);
        Ok(())
    }

    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        rbac::check_role(&self.rules, Scope::Namespace, report);
    }

    fn finalize(&mut self, request: &Request<'_>) {
        request.context.warn_about_unknown_subresources(&self.rules);
    }
}

impl Handler for v1::ClusterRole {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        let old = request.old::<Self>().map(|old| (old.confirmed, &*old.rules));
        self.confirmed = request.context.confirms(&self.rules, old);
        self.aggregated_rules =
            request.old::<Self>().map(|old| old.aggregated_rules.clone()).unwrap_or_default();
        Ok(())
    }

    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        rbac::check_role(&self.rules, Scope::Cluster, report);
        if let Some(aggregation) = &self.aggregation_rule {
            rbac::check_aggregation(aggregation, report);
        }
    }

    fn finalize(&mut self, request: &Request<'_>) {
        request.context.warn_about_unknown_subresources(&self.rules);
    }
}

/// An omitted API group means the only valid one, so adding or removing it is no change.
fn keep_api_group(old: Option<&v1::RoleRef>, role: &mut Option<v1::RoleRef>) {
    if let (Some(old), Some(role)) = (old, role)
        && matches!(&*role.api_group, "" | rbac::RBAC_GROUP)
    {
        role.api_group.clone_from(&old.api_group);
    }
}

impl Handler for v1::RoleBinding {
    fn mutate(&mut self, request: &Request<'_>, _report: &mut Report) {
        keep_api_group(
            request.old::<Self>().and_then(|old| old.role_ref.as_ref()),
            &mut self.role_ref,
        );
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        rbac::check_binding(self.role_ref.as_ref(), &self.subjects, Scope::Namespace, report);
        if request.old::<Self>().is_some_and(|old| old.role_ref != self.role_ref) {
            report.add("roleRef", "cannot change", "delete the binding and create another one");
        }
    }
}

impl Handler for v1::ClusterRoleBinding {
    fn mutate(&mut self, request: &Request<'_>, _report: &mut Report) {
        keep_api_group(
            request.old::<Self>().and_then(|old| old.role_ref.as_ref()),
            &mut self.role_ref,
        );
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        rbac::check_binding(self.role_ref.as_ref(), &self.subjects, Scope::Cluster, report);
        if request.old::<Self>().is_some_and(|old| old.role_ref != self.role_ref) {
            report.add("roleRef", "cannot change", "delete the binding and create another one");
        }
    }
}

impl Handler for v1::AdmissionPolicy {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        policy::check(self, report);
    }
}

impl Handler for v1::Revocation {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        if request.is_create {
            request.context.check_certificate_revocation(self)?;
        }
        request.context.fill_revocation(request.old(), self);
        Ok(())
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        revocation::check(self, report);
        revocation::check_generation(request.old(), self, request.context.now_s(), report);
        if let Some(old) = request.old::<Self>() {
            revocation::check_change(old, self, report);
        }
    }
}

impl Handler for v1::ServiceAccount {}
