//! Admits fast-sandbox's custom resources, for which a controller creates pods.

use boss_compat::fastpath::resources::{Pool, Sandbox};
use boss_proto::{kind::Kind, v1::Object};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Refusal};

use super::escalation;

/// Requires that the author may read the Secrets and ConfigMaps of `valueFrom`, as for any pod
/// template. Other kinds pass.
pub(super) fn check(
    view: &View,
    identity: &Identity,
    old: Option<&Object>,
    object: &Object,
) -> Result<(), Refusal> {
    let Some(template) = template_of(object) else { return Ok(()) };
    let template = template.map_err(|problem| Refusal::invalid("spec", problem, ""))?;
    let old = old.and_then(template_of).and_then(Result::ok);
    escalation::check(view, identity, old.as_ref(), &template)
}

fn template_of(object: &Object) -> Option<Result<Object, String>> {
    let custom = object.custom()?;
    let kind = object.kind()?;
    if kind == Kind::FAST_SANDBOX {
        return Some(
            Sandbox::parse(custom)
                .and_then(|sandbox| sandbox.pod(&Pool::default()))
                .map(Object::from),
        );
    }
    (kind == Kind::FAST_POOL).then(|| Pool::parse(custom)?.warm_pool().map(Object::from))
}
