//! The authorization of a list or watch, which is repeated when permissions may have changed.

use std::sync::Arc;

use boss_proto::{kind::Kind, selector::Selector};
use boss_raft_state::{View, rbac::Attributes};
use boss_server_access::{
    auth::{Identity, node_authorizer},
    error::{Refusal, read::Error},
};
use boss_server_admission::{authorize, custom};

/// A caller's access to a collection of objects.
#[derive(Debug, Clone)]
pub(crate) struct CollectionAccess {
    /// The caller.
    pub(crate) identity: Arc<Identity>,
    /// Either `list` or `watch`.
    pub(crate) verb: &'static str,
    /// The kind of the objects.
    pub(crate) kind: Kind,
    /// The namespace, or an empty string for all namespaces.
    pub(crate) namespace: String,
    /// The object name, or an empty string for all names.
    pub(crate) name: String,
}

impl CollectionAccess {
    /// Authorizes the access at this view, including the restrictions on node agents.
    pub(crate) fn check(&self, view: &View, selector: &Selector) -> Result<(), Error> {
        self.check_roles(view)?;
        custom::check_selector(view, self.kind, selector)?;
        let scope = node_authorizer::ListAccess { kind: self.kind, name: &self.name, selector };
        node_authorizer::check_list(&self.identity, scope)
            .map_err(|reason| Refusal::Forbidden { reason }.into())
    }

    /// Checks only the roles, which can change while a stream is open.
    pub(crate) fn check_roles(&self, view: &View) -> Result<(), Error> {
        Ok(authorize(view, &self.identity, &self.attributes())?)
    }

    /// Returns the access as RBAC attributes.
    pub(super) fn attributes(&self) -> Attributes<'_> {
        Attributes {
            name: &self.name,
            ..Attributes::for_collection(self.verb, self.kind, &self.namespace)
        }
    }
}
