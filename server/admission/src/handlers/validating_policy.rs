//! The admission handlers of ValidatingAdmissionPolicies and their bindings.

use boss_proto::{kind::Kind, v1};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{Report, validate::validating_policy, webhooks::bindings};

impl Handler for v1::ValidatingAdmissionPolicy {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        self.spec.iter().for_each(|spec| validating_policy::check(spec, report));
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let old = request.old::<Self>().and_then(|old| old.spec.as_ref());
        let changed = self.spec.as_ref().filter(|spec| old != Some(*spec));
        match changed.and_then(|spec| spec.param_kind.as_ref()) {
            Some(kind) => authorize_params(request, Some(kind), &v1::ParamRef::default()),
            None => Ok(()),
        }
    }
}

impl Handler for v1::ValidatingAdmissionPolicyBinding {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        self.spec.iter().for_each(|spec| validating_policy::check_binding(spec, report));
    }

    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let old = request.old::<Self>().and_then(|old| old.spec.as_ref());
        let Some(spec) = self.spec.as_ref().filter(|spec| old != Some(*spec)) else {
            return Ok(());
        };
        let Some(params) = &spec.param_ref else { return Ok(()) };
        let policy = bindings::policy_of(request.context.view, spec);
        authorize_params(request, policy.and_then(|policy| policy.param_kind.as_ref()), params)
    }
}

/// A message can quote the parameters, so the author must be allowed to read them. While their
/// kind is unknown, it could be any.
fn authorize_params(
    request: &Request<'_>,
    kind: Option<&v1::ParamKind>,
    params: &v1::ParamRef,
) -> Result<(), Refusal> {
    let kind = kind.and_then(|kind| bindings::param_kind(request.context.view, kind));
    request.context.authorize(&Attributes {
        verb: "get",
        resource: kind.map_or("*", Kind::plural),
        namespace: &params.namespace,
        name: &params.name,
        ..Attributes::default()
    })
}
