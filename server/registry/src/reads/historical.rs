//! Authorizes reads of past revisions. A permission applies to the namespace that exists now; an
//! earlier namespace with the same name may have belonged to another tenant.

use std::sync::Arc;

use boss_proto::{ids::Revision, key::Key, kind::Kind};
use boss_raft_state::{Record, View, rbac::Attributes};
use boss_server_access::{auth::Identity, error::read::Error};
use boss_server_admission::authorize;

/// A read of a past revision.
pub(super) struct HistoricalRead<'a> {
    /// The current view, which decides permissions.
    pub(super) current: &'a View,
    /// A view from which the revision can still be read.
    pub(super) retained: &'a View,
    pub(super) revision: Revision,
}

impl HistoricalRead<'_> {
    /// Reports the revision as expired if the namespace has been recreated since, unless the caller
    /// has the permission in all namespaces.
    pub(super) fn check(
        &self,
        identity: &Identity,
        permission: Attributes<'_>,
    ) -> Result<(), Error> {
        if permission.namespace.is_empty()
            || self.revision == self.current.revision()
            || self.is_same_namespace(permission.namespace)?
        {
            return Ok(());
        }
        let cluster_wide = Attributes { namespace: "", ..permission };
        authorize(self.current, identity, &cluster_wide)
            .map_err(|_| Error::Expired { current: self.current.revision() })
    }

    fn is_same_namespace(&self, namespace: &str) -> Result<bool, Error> {
        let key = Key::cluster(Kind::Namespace, namespace);
        let uid = |record: Option<&Arc<Record>>| record.map(|record| record.uid());
        Ok(uid(self.current.get(&key)) == uid(self.retained.get_at(&key, self.revision)?))
    }
}
