//! Submits a deletion to the policies and webhooks, in whichever way it was requested.

use boss_policy::Operation;
use boss_proto::{key::Key, kind::Kind, pod_restart};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Refusal};

use super::{AdmissionContext, LeaderInputs, phases::RequestState, policies::PolicyRequest};

/// Submits a controller's deletion to the policies and webhooks. The checks of callers do not apply.
pub fn review_deletion(
    view: &View,
    identity: &Identity,
    key: &Key,
    inputs: LeaderInputs<'_>,
) -> Result<(), Refusal> {
    let state = RequestState { view: view.clone(), caller: identity.caller(), dry_run: false };
    state.with_context(identity, inputs, |context| context.review_deletion(key, None))
}

impl AdmissionContext<'_> {
    pub(super) fn review_deletion(
        &self,
        key: &Key,
        grace_period_seconds: Option<u32>,
    ) -> Result<(), Refusal> {
        self.evaluate_deletion_policies(key)?;
        self.check_delete_webhooks(key, false, grace_period_seconds)
    }

    /// Reviews a request that deletes or replaces a pod, but is no `DELETE`. Webhooks see a dry run.
    pub(super) fn review_implied_deletion(&self, key: &Key) -> Result<(), Refusal> {
        self.evaluate_deletion_policies(key)?;
        let dry_run = AdmissionContext { dry_run: true, request_id: None, ..*self };
        dry_run.check_delete_webhooks(key, false, None)
    }

    pub(super) fn review_eviction(&self, key: &Key) -> Result<(), Refusal> {
        self.check_delete_webhooks(key, true, None)?;
        // With this dry run, a drain asks whether it may move the sandbox, which deletes nothing.
        if self.dry_run && self.is_moved_by_drain(key) {
            return Ok(());
        }
        self.review_implied_deletion(key)
    }

    fn evaluate_deletion_policies(&self, key: &Key) -> Result<(), Refusal> {
        let (operation, old) = (Operation::Delete, self.view.get(key).map(|old| &*old.object));
        self.evaluate_policies(PolicyRequest { operation, key, object: None, old })
    }

    /// Whether the pod has no workload, and its node is cordoned.
    fn is_moved_by_drain(&self, key: &Key) -> bool {
        let pod = self.view.get(key).and_then(|record| record.pod());
        let spec = pod
            .filter(|pod| pod_restart::workload(pod).is_none())
            .and_then(|pod| pod.spec.as_ref());
        let node = spec.and_then(|spec| self.view.get(&Key::cluster(Kind::Node, &*spec.node_name)));
        node.and_then(|node| node.node()?.spec.as_ref()).is_some_and(|spec| spec.unschedulable)
    }
}
