//! The PersistentVolumeClaims that are bound to this node: creates the directory of a new one, refuses to replace one that is
//! missing, and releases the files of a deleted one when [`boss_proto::claims::reclaim`] allows it.

mod inventory;
mod released;
mod restore;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_client::{
    Client, DeleteOptions, Error as ClientError, Query,
    watch::{EventKind, Item},
};
use boss_node_host::volumes::{ClaimStore, Volumes, claim_uid};
use boss_proto::{
    claims::{pending_restore, reclaim},
    ids::{NodeName, Uid},
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    recovery::awaits_recovery,
    references,
    v1::{self, PersistentVolumeClaim},
};

use crate::{
    events::Events,
    storage_snapshots::{self, StorageSnapshots},
};

/// The initial delay before a deleted claim is checked again. It doubles up to the maximum, since
/// its pods may run for a long time.
const BACKOFF_INITIAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Manages the claims of this node. Cheap to clone.
#[derive(Clone)]
pub struct NodeClaims {
    /// The API client.
    pub(crate) client: Client,
    /// The name of this node.
    pub(crate) node: NodeName,
    /// The volume store on disk.
    pub volumes: Volumes,
    /// How long released files stay in the trash.
    pub(crate) trash_retention: Duration,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Owns the background tasks.
    pub tasks: Tasks,
    /// Restores the files of claims.
    pub snapshots: StorageSnapshots,
    /// Reports failed restores; unset in an agent without events.
    pub events: Arc<OnceLock<Events>>,
    /// The claims for which a task is restoring the files.
    pub(super) restoring: Arc<Mutex<BTreeSet<Uid>>>,
    /// Locked while its claims are released.
    pub(super) terminating: Arc<tokio::sync::Mutex<Terminating>>,
}

/// An error about a claim or its volume.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("PersistentVolumeClaim {0} does not exist: create it again")]
    NoClaim(String),
    #[error(
        "the files of PersistentVolumeClaim {0} are in another state directory that this node used before: start the agent with that \
        directory, restore a snapshot listed by `bossctl get storagesnapshots`, or delete the claim and its pods to start without \
        the files"
    )]
    OtherDisk(String),
    #[error(
        "the directory of PersistentVolumeClaim {0} is missing on its node: move it back, restore a volume listed by \
        `bossctl volume ls` or a snapshot listed by `bossctl get storagesnapshots`, or delete the claim and its pods to start without its files"
    )]
    Missing(String),
    #[error(
        "the directory of PersistentVolumeClaim {name} is missing, and its files are in the node's trash: restore them with \
        `bossctl volume restore {id}`, or delete the claim and its pods to start without them"
    )]
    Trashed { name: String, id: Uid },
    #[error(
        "the claim already has a directory, or is not bound to the volume's node: stop its pods and delete it first, or restore \
         as another claim"
    )]
    Occupied,
    #[error(
        "PersistentVolumeClaim {0} is no longer on this node: delete the pod and create it again"
    )]
    Elsewhere(String),
    #[error(
        "the cluster was restored: PersistentVolumeClaim {0} waits until the servers have looked for a newer copy on every node"
    )]
    AwaitsRecovery(String),
    #[error("cannot restore PersistentVolumeClaim {name}: {source}")]
    Restore { name: String, source: storage_snapshots::Error },
    #[error("volume {0} is no longer released, or a pod still uses it")]
    InUse(String),
    #[error("failed to query claims from the servers: {0}")]
    Registry(#[from] ClientError),
    #[error("failed to access the node's claims directory: {0}")]
    Disk(#[from] io::Error),
}

/// Deleted and moved claims whose files are not released yet.
type Terminating = BTreeMap<Uid, Key>;

/// Whether the pod references the claim.
pub(crate) fn is_referenced_by(pod: &v1::Pod, namespace: &str, name: &str) -> bool {
    let pod_namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let claims = pod.spec.as_ref().map(references::claims).unwrap_or_default();
    pod_namespace == namespace && claims.contains(name)
}

impl NodeClaims {
    /// Returns the uids of the pod's claims by name, after provisioning their directories.
    pub(crate) async fn provision_for_pod(
        &self,
        pod: &v1::Pod,
    ) -> Result<BTreeMap<String, Uid>, Error> {
        let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        let names = pod.spec.as_ref().map(references::claims).unwrap_or_default();
        let mut claims = BTreeMap::new();
        for name in names {
            let key = Key::new(Kind::PersistentVolumeClaim, namespace, name);
            let missing = || Error::NoClaim(name.to_owned());
            let mut claim = self.get(&key).await?.ok_or_else(missing)?;
            if awaits_recovery(claim.metadata.as_ref()) {
                return Err(Error::AwaitsRecovery(name.to_owned()));
            }
            if pending_restore(&claim).is_some() {
                self.restore_files(&claim_uid(&claim), &key).await?;
                claim = self.get(&key).await?.ok_or_else(missing)?;
            }
            // This node may still have files that the claim had before it left.
            let has_left =
                claim.status.as_ref().is_some_and(|status| status.restored_from.is_some())
                    && !self.is_bound_here(&claim);
            if has_left || pending_restore(&claim).is_some() {
                return Err(Error::Elsewhere(name.to_owned()));
            }
            // A claim and its first pod are bound in one write, so their resource versions match.
            let is_just_bound = claim.metadata().map(|metadata| metadata.resource_version)
                == pod.metadata().map(|metadata| metadata.resource_version);
            self.provision(&claim, is_just_bound).await?;
            claims.insert(name.to_owned(), claim_uid(&claim));
        }
        Ok(claims)
    }

    /// Spawns the task that watches the claims and empties the trash, until the agent's tasks are
    /// cancelled.
    pub fn start(&self) {
        self.snapshots.start_reviews();
        let claims = self.clone();
        let token = self.tasks.token();
        self.tasks.spawn("volume claims", OnExit::Log, async move {
            let work = async {
                tokio::join!(
                    claims.watch_claims(),
                    claims.purge_expired(),
                    claims.expire_pod_records()
                )
            };
            Box::pin(token.run_until_cancelled(work)).await;
        });
    }

    async fn watch_claims(&self) {
        let mut watch = self.client.watch(self.query());
        let mut is_waiting = false;
        let mut backoff = BACKOFF_INITIAL;
        loop {
            tokio::select! {
                item = watch.next() => match item {
                    Ok(item) => {
                        let mut terminating = Terminating::new();
                        self.handle_item(item, &mut terminating).await;
                        self.terminating.lock().await.extend(terminating);
                        backoff = BACKOFF_INITIAL;
                    }
                    // Older servers do not support claims.
                    Err(error) => {
                        tracing::debug!(%error, "failed to watch the node's claims");
                        tokio::time::sleep(BACKOFF_MAX).await;
                    }
                },
                () = tokio::time::sleep(backoff), if is_waiting => {
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
            is_waiting = !self.release_terminating().await;
        }
    }

    /// Releases the files of deleted and moved claims, and returns whether none is left.
    async fn release_terminating(&self) -> bool {
        let mut terminating = self.terminating.lock().await;
        for (uid, key) in terminating.clone() {
            match self.release(&uid, &key).await {
                Ok(true) => drop(terminating.remove(&uid)),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(claim = %key, %error, "cannot release the claim's files; retrying")
                }
            }
        }
        terminating.is_empty()
    }

    async fn handle_item(&self, item: Item, terminating: &mut Terminating) {
        let (objects, is_just_bound) = match item {
            Item::Restarted { objects, .. } => {
                // A claim may have moved away while the watch was down.
                let entries = self.with_store(ClaimStore::entries).await.unwrap_or_default();
                let is_listed = |id: &Uid| {
                    objects
                        .iter()
                        .filter_map(v1::Object::metadata)
                        .any(|metadata| metadata.uid == id.as_str())
                };
                for entry in entries {
                    let record = entry.record;
                    if record.released_at.is_none()
                        && !record.name.is_empty()
                        && !is_listed(&entry.id)
                    {
                        let key =
                            Key::new(Kind::PersistentVolumeClaim, record.namespace, record.name);
                        terminating.insert(entry.id, key);
                    }
                }
                (objects, false)
            }
            // The claim is gone, or is now bound to another node.
            Item::Event { kind: EventKind::Deleted, object, .. } => {
                let uid = object.metadata().map(|metadata| Uid::from(&*metadata.uid));
                return terminating.extend(uid.zip(object.key()));
            }
            Item::Bookmark(_) | Item::Interrupted(_) => return,
            Item::Event { kind, object, .. } => (vec![object], kind == EventKind::Added),
        };
        for claim in objects.into_iter().filter_map(parse_claim) {
            let Some(metadata) = &claim.metadata else { continue };
            let key = Key::new(Kind::PersistentVolumeClaim, &*metadata.namespace, &*metadata.name);
            if metadata.deletion_timestamp.is_some() {
                terminating.insert(claim_uid(&claim), key);
            } else if awaits_recovery(Some(metadata)) {
                // The removal of the annotation causes another event.
            } else if pending_restore(&claim).is_some() {
                self.start_restore(claim_uid(&claim), key);
            } else if let Err(error) = self.provision(&claim, is_just_bound).await {
                tracing::warn!(claim = %key, %error, "pods cannot use the claim");
            }
        }
    }

    /// Provisions a claim's directory. It is recorded in the registry before any pod writes to it,
    /// so that an empty directory never replaces it later.
    async fn provision(
        &self,
        claim: &PersistentVolumeClaim,
        is_just_bound: bool,
    ) -> Result<(), Error> {
        let name = claim.metadata.as_ref().map_or("", |metadata| &metadata.name).to_owned();
        // A claim bound to another state directory is not provisioned here, but can use a
        // directory that was retained or moved back.
        let is_local = is_bound_to_state_dir(claim, self.volumes.id());
        let is_new = is_local && is_new(claim, is_just_bound);
        let owned_claim = claim.clone();
        let id = claim_uid(claim);
        let provision = move |store: &ClaimStore| {
            Ok((store.provision(&owned_claim, is_new)?, store.is_trashed(&claim_uid(&owned_claim))))
        };
        match self.with_store(provision).await? {
            (false, true) => return Err(Error::Trashed { name, id }),
            (false, false) if is_local => return Err(Error::Missing(name)),
            (false, false) => return Err(Error::OtherDisk(name)),
            (true, _) => {}
        }
        if claim.status.as_ref().is_some_and(|status| status.provisioning) {
            let mut claim = claim.clone();
            claim.status.get_or_insert_default().provisioning = false;
            // Servers accept no other change from an agent, so an unconditional write cannot undo a
            // newer one.
            claim.metadata.get_or_insert_default().resource_version = 0;
            self.client.update_status(claim.into_object()).await?;
        }
        Ok(())
    }

    /// Releases a deleted claim's files if possible, and returns whether nothing is left to do. No
    /// new pod can get the claim, so once it is unused it stays unused.
    async fn release(&self, uid: &Uid, key: &Key) -> Result<bool, Error> {
        // The files must not be restored between the read of the claim and their release.
        let workspace = self.volumes.claims().restore_directory(uid);
        let Some(_locked) = self.snapshots.try_lock(workspace) else { return Ok(false) };
        // The watch may lag, or predate a restore of the registry.
        let claim = self.get_own(uid, key).await?;
        let claim = match claim {
            Some(claim) if !self.is_bound_here(&claim) => return self.release_moved(claim).await,
            claim => claim,
        };
        let is_deleted = |claim: &PersistentVolumeClaim| {
            claim.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
        };
        let Some(claim) = claim.filter(is_deleted) else { return Ok(true) };
        // A finalizer may hold the claim for a long time; do not list pods meanwhile.
        let is_held = reclaim(&claim, false).is_none() || self.is_used(uid, key).await?;
        let Some(reclaim) = reclaim(&claim, is_held) else {
            return Ok(false);
        };
        if !self.owns_node().await? {
            return Ok(false);
        }
        let now = self.now();
        self.with_store(move |store| store.release(&claim, reclaim, now)).await?;
        tracing::info!(claim = %key, volume = %uid, ?reclaim, "released the files of a deleted claim");
        let options = DeleteOptions {
            uid: Some(uid.clone()),
            absence_proven: true,
            ..DeleteOptions::default()
        };
        match self.client.delete(key, &options).await {
            Ok(_) | Err(ClientError::NotFound(_) | ClientError::Precondition(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a pod uses the claim, according to either the disk or the registry.
    async fn is_used(&self, uid: &Uid, claim: &Key) -> Result<bool, Error> {
        let uid = uid.clone();
        if self.with_store(move |store| store.is_held(&uid)).await? {
            return Ok(true);
        }
        let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", self.node));
        let pods = self.client.list(&query).await?.objects;
        Ok(pods.into_iter().filter_map(|object| v1::Pod::try_from_object(object).ok()).any(|pod| {
            !PodPhase::of(&pod).is_terminal()
                && is_referenced_by(&pod, &claim.namespace, &claim.name)
        }))
    }

    /// Whether this agent holds the node. Another agent with the same certificate would find no
    /// files, and wrongly report them as released.
    async fn owns_node(&self) -> Result<bool, Error> {
        let node = self.client.api::<v1::Node>("").get(self.node.as_str()).await?;
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        Ok(info.is_some_and(|info| info.state_id == self.volumes.id()))
    }

    async fn get(&self, key: &Key) -> Result<Option<PersistentVolumeClaim>, Error> {
        match self.client.get(key).await {
            Ok(object) => Ok(parse_claim(object)),
            Err(ClientError::NotFound(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a claim, unless it was replaced, or no longer concerns this node.
    async fn get_own(&self, uid: &Uid, key: &Key) -> Result<Option<PersistentVolumeClaim>, Error> {
        match self.get(key).await {
            Err(Error::Registry(ClientError::Forbidden(_))) => Ok(None),
            claim => Ok(claim?.filter(|claim| claim_uid(claim) == *uid)),
        }
    }

    fn query(&self) -> Query {
        Query::all(Kind::PersistentVolumeClaim).fields(format!("status.nodeName={}", self.node))
    }

    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ClaimStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let volumes = self.volumes.clone();
        let result = self.tasks.run_blocking("claim store", move || work(volumes.claims())).await;
        result.map_err(|_| io::Error::other("the agent is stopping"))?
    }

    /// The current time, in seconds since the Unix epoch.
    fn now(&self) -> i64 {
        i64::try_from(self.clock.unix_millis() / 1_000).unwrap_or(i64::MAX)
    }
}

fn parse_claim(object: v1::Object) -> Option<PersistentVolumeClaim> {
    PersistentVolumeClaim::try_from_object(object).ok()
}

/// Whether the claim was bound while the node had this state directory.
fn is_bound_to_state_dir(claim: &PersistentVolumeClaim, state_id: &str) -> bool {
    claim
        .status
        .as_ref()
        .is_none_or(|status| status.state_id.is_empty() || status.state_id == state_id)
}

/// Whether the claim has never had a directory. Servers below apply version 8 set neither
/// `provisioning` nor `namespace_uid`, so their claims count as new only if this agent observed the
/// binding.
fn is_new(claim: &PersistentVolumeClaim, is_just_bound: bool) -> bool {
    let status = claim.status.as_ref();
    status.is_some_and(|status| {
        status.provisioning || (is_just_bound && status.namespace_uid.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::PersistentVolumeClaimStatus as Status;

    use super::*;

    fn claim(status: Status) -> PersistentVolumeClaim {
        PersistentVolumeClaim { status: Some(status), ..PersistentVolumeClaim::default() }
    }

    #[test]
    fn a_claim_belongs_to_the_state_directory_that_it_was_bound_with() {
        let bound_to =
            |state_id: &str| claim(Status { state_id: state_id.to_owned(), ..Status::default() });
        assert!(is_bound_to_state_dir(&bound_to("ours"), "ours"));
        assert!(!is_bound_to_state_dir(&bound_to("former"), "ours"));
    }

    #[test]
    fn a_claim_is_new_while_provisioning_or_when_just_bound_by_older_servers() {
        for (provisioning, namespace_uid, is_just_bound, expected) in [
            (true, "n", false, true),
            (false, "n", false, false),
            // A claim that was created to restore a volume.
            (false, "n", true, false),
            (false, "", true, true),
            (false, "", false, false),
        ] {
            let namespace_uid = namespace_uid.to_owned();
            let claim = claim(Status { provisioning, namespace_uid, ..Status::default() });
            assert_eq!(is_new(&claim, is_just_bound), expected, "{claim:?} {is_just_bound}");
        }
    }
}
