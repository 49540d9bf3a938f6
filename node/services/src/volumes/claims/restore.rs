//! Restores the files of a claim from a snapshot when the claim arrives on this node, and releases
//! them when it has moved away.

use std::time::Duration;

use boss_base::{backoff::Backoff, tasks::OnExit};
use boss_node_host::volumes::claim_uid;
use boss_proto::{
    claims::{PROTECTION_FINALIZER, Reclaim, RestoreReason, pending_restore, policy},
    ids::Uid,
    key::Key,
    lifetime::unix_ms,
    object::Resource,
    v1::{ObjectMeta, ObjectReference, PersistentVolumeClaim},
};

use super::{Error, NodeClaims};
use crate::{events::Severity, storage_snapshots::CLAIM_ROOT};

const BACKOFF_INITIAL: Duration = Duration::from_millis(500);
/// A failed restore may have fetched much data, so it is not repeated often.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

impl NodeClaims {
    /// Restores the claim in the background, so that it needs no pod and delays no other claim.
    pub(super) fn start_restore(&self, uid: Uid, key: Key) {
        if !self.restoring.lock().expect("the lock is not poisoned").insert(uid.clone()) {
            return;
        }
        let claims = self.clone();
        let token = self.tasks.token();
        let work = async move {
            let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
            let mut reported = String::new();
            while let Err(error) = claims.restore_files(&uid, &key).await {
                tracing::warn!(claim = %key, %error, "cannot restore the claim; retrying");
                let message = error.to_string();
                if let Some(events) = claims.events.get().filter(|_| reported != message) {
                    let claim = ObjectReference {
                        kind: key.kind.to_string(),
                        namespace: key.namespace.clone(),
                        name: key.name.clone(),
                        uid: uid.to_string(),
                    };
                    events.emit_for_object(claim, Severity::Warning, "RestoreFailed", &*message);
                }
                reported = message;
                tokio::time::sleep(backoff.next_delay(&*claims.clock)).await;
            }
            claims.restoring.lock().expect("the lock is not poisoned").remove(&uid);
        };
        self.tasks.spawn("claim restore", OnExit::Log, async move {
            token.run_until_cancelled(work).await;
        });
    }

    /// Restores the claim if it still waits for that on this node, and reports it to the servers.
    pub(super) async fn restore_files(&self, uid: &Uid, key: &Key) -> Result<(), Error> {
        let workspace = self.volumes.claims().restore_directory(uid);
        let _locked = self.snapshots.lock(workspace.clone()).await;
        // The finalizer keeps a deleted claim for the pod that wakes with it.
        let is_wanted = |metadata: &ObjectMeta| {
            metadata.deletion_timestamp.is_none()
                || metadata.finalizers.iter().any(|name| name == PROTECTION_FINALIZER)
        };
        let claim = self.get_own(uid, key).await?;
        let claim =
            claim.filter(|claim| self.is_bound_here(claim) && claim.metadata.iter().all(is_wanted));
        let Some(mut claim) = claim else { return Ok(()) };
        let Some(origin) = pending_restore(&claim).cloned() else { return Ok(()) };
        let owned_claim = claim.clone();
        if self.with_store(move |store| store.begin_restore(&owned_claim)).await? {
            let dir = workspace.join(&origin.snapshot_uid);
            let snapshot_uid = Some(&*origin.snapshot_uid);
            let restoring = self.snapshots.restore_if(
                &key.namespace,
                &origin.snapshot_name,
                snapshot_uid,
                &dir,
            );
            restoring.await.map_err(|source| Error::Restore { name: key.name.clone(), source })?;
            let id = uid.clone();
            self.with_store(move |store| store.finish_restore(&id, &dir.join(CLAIM_ROOT))).await?;
            tracing::info!(claim = %key, snapshot = origin.snapshot_name, "restored the claim");
        }
        claim.status.get_or_insert_default().restored_from.get_or_insert_default().pending = false;
        // Servers accept no other change from an agent, and compare the snapshot's uid.
        claim.metadata.get_or_insert_default().resource_version = 0;
        self.client.update_status(claim.into_object()).await?;
        Ok(())
    }

    /// Releases this node's copy of a claim that has moved, and returns whether nothing is left to
    /// do. After the loss of this node, its copy may be newer, and stays as an orphan.
    pub(super) async fn release_moved(&self, claim: PersistentVolumeClaim) -> Result<bool, Error> {
        let origin = claim.status.as_ref().and_then(|status| status.restored_from.as_ref());
        let Some(origin) = origin.filter(|origin| {
            origin.reason == RestoreReason::Moved.as_str()
                && origin.previous_node == self.node.as_str()
        }) else {
            return Ok(true);
        };
        let uid = claim_uid(&claim);
        // An unbound claim may wait for long; its files are in a stored snapshot meanwhile.
        if origin.pending
            && claim.status.as_ref().is_some_and(|status| !status.node_name.is_empty())
        {
            return Ok(false);
        }
        let reclaim =
            if policy(&claim) == Reclaim::Erase { Reclaim::Erase } else { Reclaim::Trash };
        let now = self.now();
        let captured_ms = origin.captured_at.as_ref().map_or(u64::MAX, unix_ms);
        let released = self.with_store(move |store| {
            // The claim has returned to this node, and a restored registry does not know that.
            if store.created_ms(&uid, false) > captured_ms {
                return Ok(true);
            }
            if store.is_held(&uid)? {
                return Ok(false);
            }
            store.release(&claim, reclaim, now).map(|()| true)
        });
        Ok(released.await?)
    }

    pub(super) fn is_bound_here(&self, claim: &PersistentVolumeClaim) -> bool {
        claim.status.as_ref().is_some_and(|status| status.node_name == self.node.as_str())
    }
}
