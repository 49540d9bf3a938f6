//! Measures the size of the files that pods have written.

use std::{collections::BTreeMap, time::Duration};

use boss_proto::ids::Uid;
use tokio::time::Instant;

use super::sampler;
use crate::{sandbox::Sandbox, sandbox_index::SandboxIndex};

/// A measurement walks the pod's files, so it happens less often than other samples.
const INTERVAL: Duration = Duration::from_secs(60);

/// Measures the pods with the annotation `boss.dev/usage-history`, except while they are idle.
pub(super) async fn run(index: SandboxIndex) {
    // The time of each pod's latest measurement, and its CPU time then.
    let mut measured: BTreeMap<Uid, (Instant, Duration)> = BTreeMap::new();
    let mut ticks = sampler::ticks();
    loop {
        ticks.tick().await;
        let pods = index.usage.annotated_pods();
        measured.retain(|uid, _| pods.contains(uid));
        for uid in pods {
            let cpu = cpu_time(&index, &uid);
            // A measurement without CPU time may predate the pod's start.
            let is_due = measured.get(&uid).is_none_or(|(at, before)| {
                *before != cpu && (before.is_zero() || at.elapsed() >= INTERVAL)
            });
            if is_due && let Some(entry) = index.follow(&uid) {
                let sandboxes = entry.borrow().attempts.clone();
                index.usage.record_disk_usage(&uid, measure(sandboxes).await.0);
                measured.insert(uid, (Instant::now(), cpu));
            }
        }
    }
}

fn cpu_time(index: &SandboxIndex, uid: &Uid) -> Duration {
    let Some(pod) = index.usage.latest(uid) else { return Duration::ZERO };
    pod.containers.iter().map(|container| container.usage.cpu_time).sum()
}

/// Returns the size of the files that the sandboxes have written, and that of their file system.
pub(crate) async fn measure(sandboxes: Vec<Sandbox>) -> (u64, u64) {
    let measure = move || {
        let sizes = sandboxes.iter().filter_map(|sandbox| sandbox.runtime.disk_usage(&sandbox.id));
        let disk = sandboxes.iter().find_map(|sandbox| rustix::fs::statvfs(sandbox.dir()?).ok());
        (sizes.sum::<u64>(), disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize)))
    };
    boss_base::tasks::spawn_blocking(measure).await.unwrap_or_default()
}
