//! Explains pod placement and sandbox class availability, limited to what the caller may see.

use std::sync::Arc;

use boss_proto::{key::Key, kind::Kind, v1::ListSandboxClassesResponse};
use boss_raft_state::{Record, rbac::Attributes};
use boss_server_access::{auth::Identity, error::read::Error};
use boss_server_objects::scan::scan;
use boss_server_registry::reads::{Consistency, GetQuery};
use boss_server_scheduler::{
    classes,
    explanation::{self, Explanation},
};

use crate::service::PlacementService;

impl PlacementService {
    /// Returns where each sandbox class can run now. Any caller may read this, but node names
    /// require the permission to list nodes.
    pub(crate) async fn sandbox_classes(
        &self,
        identity: &Identity,
    ) -> Result<ListSandboxClassesResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        let list_nodes = Attributes::for_collection("list", Kind::Node, "");
        Ok(classes::list(&view, view.authorize(&identity.caller(), &list_nodes).allowed))
    }

    /// Returns a pod that the caller may read, and how well each node suits it now. Details about
    /// nodes require the permission to list nodes.
    pub(crate) async fn explain_placement(
        &self,
        identity: &Identity,
        pod: Key,
    ) -> Result<(Arc<Record>, Explanation), Error> {
        let query = GetQuery {
            key: pod,
            consistency: Consistency::Linearizable,
            at: None,
            subresource: "",
        };
        let (record, _) = self.reads.get(identity, query).await?;
        let view = self.reads.view();
        let is_allowed =
            |attributes: &Attributes<'_>| view.authorize(&identity.caller(), attributes).allowed;
        let mut explanation = scan(&view, || explanation::explain(&view, &record));
        if let Some(preemption) = &mut explanation.preemption {
            preemption
                .victims
                .retain(|victim| is_allowed(&Attributes::for_object("get", &victim.key)));
        }
        if !is_allowed(&Attributes::for_collection("list", Kind::Node, "")) {
            explanation.verdicts.clear();
            explanation.remedies.clear();
        }
        Ok((record, explanation))
    }
}
