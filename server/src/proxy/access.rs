//! Authorizes a request for a pod's or service's port. Only an authorized caller learns whether the
//! target exists.

use std::sync::Arc;

use boss_client::proxy::{Address, PublicPorts};
use boss_proto::{annotations, key::Key};
use boss_proxy::{
    Failure,
    sandbox::{Request, Source},
};
use boss_raft_state::View;
use boss_server_access::{
    auth::{Authenticator, Identity},
    error::Refusal,
};
use boss_server_admission::check_port_access;

/// The identity under which a request is allowed.
pub(super) enum Caller {
    /// The port is public.
    Anyone,
    User(Arc<Identity>),
}

impl Caller {
    /// Whether the caller may reach this pod behind a Service.
    pub(super) fn may_reach(&self, view: &View, pod: &Key) -> bool {
        match self {
            Self::Anyone => true,
            Self::User(identity) => check_port_access(view, identity, pod).is_ok(),
        }
    }
}

/// A denial, with the details for the audit log.
pub(super) struct Denied {
    pub(super) failure: Failure,
    pub(super) identity: Option<Arc<Identity>>,
    /// The reason, or an empty string if the denial is not audited.
    pub(super) reason: String,
}

impl From<Failure> for Denied {
    fn from(failure: Failure) -> Self {
        Self { failure, identity: None, reason: String::new() }
    }
}

pub(super) fn authorize_request(
    view: &View,
    authenticator: &Authenticator,
    request: &Request,
) -> Result<Caller, Denied> {
    if is_public(view, &request.address) {
        return Ok(Caller::Anyone);
    }
    let (token, source) = request.token.as_ref().ok_or(Failure::Unauthenticated)?;
    let identity = authenticator.identify_token(token).map_err(|error| Denied {
        failure: Failure::Unauthenticated,
        identity: None,
        reason: error.to_string(),
    })?;
    match check_token_access(view, &identity, &request.address, *source) {
        Ok(()) => Ok(Caller::User(identity)),
        Err((failure, reason)) => Err(Denied { failure, identity: Some(identity), reason }),
    }
}

fn is_public(view: &View, address: &Address) -> bool {
    let record = view.get(&address.key);
    let ports =
        record.and_then(|record| record.metadata().annotations.get(annotations::PUBLIC_PORTS));
    ports
        .and_then(|text| text.parse::<PublicPorts>().ok())
        .is_some_and(|ports| ports.contains(address.port))
}

fn check_token_access(
    view: &View,
    identity: &Identity,
    Address { key, port }: &Address,
    source: Source,
) -> Result<(), (Failure, String)> {
    let scope = identity.scope.as_deref();
    // URLs end up in histories and logs, and a page's service worker sees them.
    if source != Source::Header && scope.is_none_or(|scope| scope.port.is_none()) {
        return Err((Failure::Unauthenticated, "only a link's token may be in a URL".to_owned()));
    }
    if let Some(scope) = scope {
        if !scope.covers(key) || scope.port.is_some_and(|scope_port| scope_port != *port) {
            return Err((Failure::Forbidden, "the token is for another pod or port".to_owned()));
        }
        if view.get(key).is_none_or(|record| record.stable_uid() != scope.uid) {
            return Err((Failure::NotFound, String::new()));
        }
        let parent = scope.check_parent(view, identity.expires_at);
        parent.map_err(|error| (Failure::Unauthenticated, error.to_string()))?;
    }
    check_port_access(view, identity, key).map_err(|refusal| match refusal {
        Refusal::Revoked(_) => (Failure::Unauthenticated, refusal.to_string()),
        _ => (Failure::Forbidden, refusal.to_string()),
    })
}
