//! The admission handlers of Services, Ingresses and NetworkPolicies.

use boss_proto::v1;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{
    Report, ingresses,
    validate::{ingress, network_policy, service},
};

impl Handler for v1::Service {
    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        request.context.fill_service(request.key, request.old(), self, report);
        Ok(())
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        service::check(self, report);
        if let Some(old) = request.old::<Self>() {
            service::check_change(old, self, report);
        }
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let old = request.old_object().and_then(v1::Object::metadata);
        request.context.check_public_ports(request.key, old, self.metadata.as_ref())
    }
}

impl Handler for v1::Ingress {
    fn mutate(&mut self, request: &Request<'_>, _report: &mut Report) {
        if request.is_create {
            super::ingress_class::fill_default(request.context.view, self);
        }
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        ingress::check(request.old(), self, report);
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        request.context.check_ingress(request.key, request.old(), self)
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        if let Some(old) = request.old::<Self>() {
            ingresses::keep_hosts(old, self);
        }
        Ok(())
    }
}

impl Handler for v1::NetworkPolicy {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        network_policy::check(self, report);
    }

    fn finalize(&mut self, request: &Request<'_>) {
        request.context.warn_about_outdated_agents();
    }
}
