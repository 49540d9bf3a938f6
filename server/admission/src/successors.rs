//! Admits the successor of a pod together with the reset or the restore that requests it. Otherwise
//! the leader would retry a denied successor, and replace the pod whenever the denial ends. Also
//! recognizes the successors that mutating webhooks must not change.

use boss_proto::{
    object::Resource,
    v1::{CreateRequest, Object, Pod},
};
use boss_server_access::{auth::Identity, error::Refusal};
use boss_server_objects::derived_pod::{self, Derivation};

use super::{AdmissionContext, Write, admit};

/// The controller that creates the successor.
const CONTROLLER: &str = "lifetimes";
/// The controller that creates the successors of moves, and of hibernations into the bucket.
const MOVES_CONTROLLER: &str = "moves";
/// The controller that creates the successors of pods that are recovered after a restore of the cluster.
const RECOVERY_CONTROLLER: &str = "recovery";

impl AdmissionContext<'_> {
    /// Whether every pod that the caller creates is derived from an admitted one.
    pub(super) fn creates_successor(&self) -> bool {
        [CONTROLLER, MOVES_CONTROLLER, RECOVERY_CONTROLLER]
            .iter()
            .any(|name| self.identity.is_controller(name))
    }

    /// Whether a server creates this pod to continue an admitted one from saved state. With another
    /// container or mount, no node could restore that.
    pub(super) fn continues_processes(&self, object: &Object) -> bool {
        let Some(pod) = Pod::from_object(object) else { return false };
        let get = |key: &_| self.view.get(key).map(|record| &*record.object);
        let is_copy = self.inputs.is_fork || self.identity.is_controller(CONTROLLER);
        self.identity.is_controller(MOVES_CONTROLLER)
            || (is_copy && derived_pod::restores_memory(pod, get))
    }

    /// Fails if the update requests a successor that admission refuses.
    pub(super) fn check_successor(
        &self,
        old: Option<&Object>,
        object: &Object,
    ) -> Result<(), Refusal> {
        let (Some(old), Some(pod)) = (old.and_then(Pod::from_object), Pod::from_object(object))
        else {
            return Ok(());
        };
        if !is_reset(pod) || is_reset(old) || self.notes.borrow().skips_webhooks {
            return Ok(());
        }
        let mut successor = derived_pod::derive(pod, Derivation::Successor);
        derived_pod::renew_expiry(successor.spec.get_or_insert_default());
        let request =
            CreateRequest { object: Some(successor.into()), dry_run: true, ..Default::default() };
        let identity = Identity::for_controller(CONTROLLER);
        admit(self.view, &identity, Write::Create(request), self.inputs).map(drop)
    }
}

fn is_reset(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.recovery).any(|recovery| recovery.reset)
}
