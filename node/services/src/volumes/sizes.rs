//! Records a warning event for pods whose claims exceed their requested size. The size is not
//! enforced, and all claims share the node's disk.

use std::{collections::BTreeSet, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Query};
use boss_node_host::volumes::Volumes;
use boss_proto::{
    ids::{NodeName, Uid},
    kind::Kind,
    object::Resource,
    quantity::Bytes,
    v1::PersistentVolumeClaim,
};

use super::PodVolumes;
use crate::events::{Events, Severity};

/// The minimum interval between checks. It is stretched so that measuring takes at most one
/// hundredth of the time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const IDLE_FACTOR: u32 = 100;

/// The task that measures claims and records the events.
pub struct ClaimSizeMonitor {
    /// A client with the node's identity.
    pub client: Client,
    /// The name of this node.
    pub node: NodeName,
    /// Knows which pods use each claim.
    pub pods: PodVolumes,
    /// Holds the claims' files.
    pub volumes: Volumes,
    /// Records the warnings.
    pub events: Events,
    /// Owns the monitor.
    pub tasks: Tasks,
}

impl ClaimSizeMonitor {
    /// Spawns the task, which runs until the agent's tasks are cancelled.
    pub fn watch(self) {
        let token = self.tasks.token();
        let tasks = self.tasks.clone();
        tasks.spawn("claim size monitor", OnExit::Log, async move {
            token.run_until_cancelled_owned(self.run()).await;
        });
    }

    async fn run(self) {
        let mut reported = BTreeSet::new();
        let mut interval = CHECK_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let started_at = tokio::time::Instant::now();
            if self.pods.any_pod_has_claims() {
                self.check(&mut reported).await;
            }
            interval = CHECK_INTERVAL.max(started_at.elapsed() * IDLE_FACTOR);
        }
    }

    /// Reports each oversized claim once, until it shrinks below its request again.
    async fn check(&self, reported: &mut BTreeSet<Uid>) {
        let query = Query::all(Kind::PersistentVolumeClaim);
        let query = query.fields(format!("status.nodeName={}", self.node));
        let Ok(list) = self.client.list(&query).await else { return };
        for object in list.objects {
            let Ok(claim) = PersistentVolumeClaim::try_from_object(object) else { continue };
            let metadata = claim.metadata.clone().unwrap_or_default();
            let uid = Uid::from(&*metadata.uid);
            let Some((bytes, bytes_max)) = self.usage_and_request(&claim, &uid).await else {
                continue;
            };
            if bytes <= bytes_max {
                reported.remove(&uid);
            } else if reported.insert(uid) {
                let message = format!(
                    "PersistentVolumeClaim {} holds {}, more than the {} that it requests: write less data, or raise \
                     spec.resources.requests.storage of the claim",
                    metadata.name,
                    Bytes(bytes),
                    Bytes(bytes_max)
                );
                for pod in self.pods.pods_using_claim(&metadata.namespace, &metadata.name) {
                    self.events.emit(&pod, Severity::Warning, "VolumeOverSize", message.clone());
                }
            }
        }
    }

    async fn usage_and_request(
        &self,
        claim: &PersistentVolumeClaim,
        uid: &Uid,
    ) -> Option<(u64, u64)> {
        let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
        let Bytes(bytes_max) = requests.storage.parse().ok()?;
        let volumes = self.volumes.clone();
        let uid = uid.clone();
        let measure = move || volumes.claim_usage_bytes(&uid);
        Some((self.tasks.run_blocking("measure a volume", measure).await.ok()?, bytes_max))
    }
}
