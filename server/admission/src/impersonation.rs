//! Authorizes impersonation. Pure: depends only on the view, the caller and the names.

use boss_raft_state::{
    View,
    rbac::{Attributes, service_account_of},
};
use boss_server_access::{auth::Identity, error::Refusal};

use crate::authorize;

/// Requires the `impersonate` permission on the user or service account, and on each group. A
/// caller who has them all may act with that identity's permissions.
pub fn check(
    view: &View,
    caller: &Identity,
    username: &str,
    groups: &[String],
) -> Result<(), Refusal> {
    let user = match service_account_of(username) {
        Some((namespace, name)) => Attributes { namespace, ..impersonate("serviceaccounts", name) },
        None => impersonate("users", username),
    };
    let groups = groups.iter().map(|group| impersonate("groups", group));
    std::iter::once(user)
        .chain(groups)
        .try_for_each(|attributes| authorize(view, caller, &attributes))
}

fn impersonate<'a>(resource: &'a str, name: &'a str) -> Attributes<'a> {
    Attributes { verb: "impersonate", resource, name, ..Attributes::default() }
}
