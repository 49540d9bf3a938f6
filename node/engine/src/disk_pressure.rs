//! Frees disk space while the node is under disk pressure: removes caches and spares first, then has the engine evict one pod at a time
//! and removes what its containers wrote. Never touches the directory of a claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_node_host::{
    disk::unlinked,
    pressure::DiskShortage,
    volumes::{Volumes, remove_contents},
};
use boss_node_services::{Sandbox, SandboxIndex, volumes::claims::NodeClaims};
use boss_proto::ids::Uid;
use boss_sandbox::{Workload, disk_usage::DiskUsage, logs};
use tokio::time::timeout;

use super::{Engine, Evictor};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The ratio of idle time to measuring time.
const IDLE_FACTOR: u32 = 20;
/// How long to wait for an evicted pod to stop.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A pod is evicted only if it exceeds its request by this fraction of the pressure threshold.
/// Otherwise, when claims or the host fill the disk, every pod would be evicted to no effect.
const EXCESS_DIVISOR: u64 = 10;

/// Monitors the disk that holds the state directory.
pub struct DiskPressure {
    state_dir: PathBuf,
    claims: NodeClaims,
    index: SandboxIndex,
    evictor: Evictor,
    /// The pods evicted since the pressure began. Files that cannot be removed must not cause their
    /// pod to be chosen again.
    evicted: BTreeSet<Uid>,
}

impl DiskPressure {
    /// Spawns the monitor, which runs until the agent's tasks are cancelled.
    pub fn watch(state_dir: &Path, engine: &Engine, index: SandboxIndex) {
        let claims = engine.claims().clone();
        let tasks = claims.tasks.clone();
        let token = claims.tasks.token();
        let state_dir = state_dir.to_owned();
        let watch =
            Self { state_dir, claims, index, evictor: engine.evictor(), evicted: BTreeSet::new() };
        tasks.spawn("disk pressure", OnExit::Log, async move {
            token.run_until_cancelled(watch.run()).await;
        });
    }

    async fn run(mut self) {
        let ledger = self.claims.volumes.snapshots().ledger().clone();
        loop {
            let is_relieved = || ledger.shortage(&self.state_dir).is_none();
            if !is_relieved() {
                ledger.free_until(&self.state_dir, is_relieved).await;
            }
            match ledger.shortage(&self.state_dir) {
                // A checkpoint that turns out larger than its reservation is removed again.
                Some(_) if ledger.is_writing(&self.state_dir) => {}
                Some(DiskShortage::Bytes { threshold }) => {
                    self.evict(threshold / EXCESS_DIVISOR).await
                }
                Some(DiskShortage::Inodes) => {}
                None => self.evicted.clear(),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn evict(&mut self, excess_min: u64) {
        let NodeClaims { volumes, clock, tasks, .. } = self.claims.clone();
        // A restarted pod can write to the disk again, so it may be evicted again.
        self.evicted.retain(|uid| {
            self.index.follow(uid).is_some_and(|progress| progress.borrow().is_finished)
        });
        let mut pods = BTreeMap::new();
        for uid in self.index.latest().iter().map(|sandbox| sandbox.id.pod_uid()) {
            if !self.evicted.contains(&uid) {
                pods.insert(uid.clone(), self.sandboxes(&uid));
            }
        }
        let started_at = clock.monotonic();
        let measure = move || {
            pods.iter()
                .map(|(uid, sandboxes)| (uid.clone(), usage(uid, sandboxes, &volumes)))
                .collect()
        };
        let Ok(usage) = tasks.run_blocking("measure pods", measure).await else { return };
        let elapsed = clock.monotonic().saturating_sub(started_at);
        let Some(uid) = self.evictor.evict(usage, excess_min).await else {
            return tokio::time::sleep(elapsed * IDLE_FACTOR).await;
        };
        let Some(mut progress) = self.index.follow(&uid) else { return };
        // A pod that has not stopped by then is chosen again.
        if timeout(WAIT_TIMEOUT, progress.wait_for(|progress| progress.is_finished)).await.is_err()
        {
            return;
        }
        let sandboxes = self.sandboxes(&uid);
        let remove = move || {
            let mut layers = sandboxes.iter().filter_map(ended_layer);
            layers.try_for_each(|layer| remove_contents(&layer))
        };
        if let Ok(Err(error)) = tasks.run_blocking("remove evicted files", remove).await {
            tracing::warn!(pod = %uid, %error, "failed to remove the files of an evicted pod; they remain until it is deleted");
        }
        self.evicted.insert(uid);
    }

    fn sandboxes(&self, pod: &Uid) -> Vec<Sandbox> {
        let progress = self.index.follow(pod);
        progress.map(|progress| progress.borrow().attempts.clone()).unwrap_or_default()
    }
}

/// Measures the pod's writable layers and ephemeral volumes, and the logs that it is writing. Blocks.
fn usage(pod: &Uid, sandboxes: &[Sandbox], volumes: &Volumes) -> u64 {
    let mut ended = DiskUsage::default();
    let mut running = 0;
    for sandbox in sandboxes {
        match ended_layer(sandbox) {
            Some(layer) => ended.add_dir(&layer),
            None => {
                let log = || sandbox.dir().map_or(0, |dir| logs::bytes(&dir));
                running += sandbox.runtime.disk_usage(&sandbox.id).map_or(0, |files| files + log());
            }
        }
    }
    // The usage of a process sandbox already includes its deleted files.
    let is_container = |sandbox: &&Sandbox| {
        let spec = sandbox.runtime.inspect(&sandbox.id).ok().and_then(|found| found.spec);
        spec.is_some_and(|spec| spec.workload != Workload::Process)
    };
    let containers = sandboxes.iter().filter(is_container);
    let processes =
        containers.flat_map(|sandbox| sandbox.runtime.checkpoint_processes(&sandbox.id));
    running += unlinked::bytes(processes, volumes.state_dir());
    running + ended.bytes() + volumes.pod_usage_bytes(pod)
}

fn ended_layer(sandbox: &Sandbox) -> Option<PathBuf> {
    sandbox.runtime.inspect(&sandbox.id).ok()?.exited_layer()
}
