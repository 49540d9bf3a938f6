//! Records the resource usage of pods with the annotation `boss.dev/usage-history`. The samples
//! are kept in memory, so they are lost when the agent restarts.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{annotations, ids::Uid, v1};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use super::{sandbox::Sandbox, sandbox_index::SandboxIndex};

const INTERVAL: Duration = Duration::from_secs(5);
/// One hour of samples.
const SAMPLES_MAX: usize = 720;
/// Measuring disk usage walks the pod's files, so it happens less often.
const DISK_INTERVAL: Duration = Duration::from_secs(60);
/// A guest that takes longer to respond is left out.
const GUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of pods that are sampled concurrently.
const CONCURRENCY: usize = 8;

/// The samples of each recorded pod. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct UsageRecorder(Arc<Mutex<BTreeMap<Uid, Series>>>);

#[derive(Default)]
struct Series {
    samples: VecDeque<v1::UsageSample>,
    /// The reading of the latest sample.
    cpu: Option<CpuReading>,
    /// The latest disk usage, and the reading at that time.
    disk: Option<(u64, CpuReading)>,
}

#[derive(Clone, Copy)]
struct CpuReading {
    at: Instant,
    total: Duration,
}

impl UsageRecorder {
    /// Starts or stops recording a pod, according to its annotation.
    pub(crate) fn update(&self, uid: &Uid, pod: Option<&v1::Pod>) {
        let value =
            pod.and_then(|pod| pod.metadata.as_ref()?.annotations.get(annotations::USAGE_HISTORY));
        if value.is_some_and(|value| value == "true") {
            self.lock().entry(uid.clone()).or_default();
        } else {
            self.lock().remove(uid);
        }
    }

    /// Returns the samples of a pod, oldest first.
    pub(crate) fn samples(&self, uid: &Uid) -> Vec<v1::UsageSample> {
        self.lock().get(uid).map(|series| series.samples.clone().into()).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uid, Series>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// Takes samples until it is dropped.
pub(super) async fn run(index: SandboxIndex, clock: Arc<dyn Clock>) {
    loop {
        sleep(INTERVAL).await;
        let pods: Vec<Uid> = index.usage.lock().keys().cloned().collect();
        let samples: Vec<_> =
            pods.into_iter().map(|uid| record(&index, uid, clock.unix_seconds())).collect();
        stream::iter(samples).buffer_unordered(CONCURRENCY).count().await;
    }
}

/// Takes one sample. Returns `None` if the pod is not running or no longer recorded.
async fn record(index: &SandboxIndex, uid: Uid, unix_seconds: u64) -> Option<()> {
    let sandboxes = index.follow(&uid)?.borrow().attempts.clone();
    let mut total: Option<Duration> = None;
    let mut memory_bytes = 0_u64;
    for sandbox in &sandboxes {
        if let Ok(Ok(usage)) = timeout(GUEST_TIMEOUT, sandbox.guest().usage()).await {
            total = Some(total.unwrap_or_default().saturating_add(usage.cpu_time));
            memory_bytes = memory_bytes.saturating_add(usage.memory_bytes);
        }
    }
    let cpu = CpuReading { at: Instant::now(), total: total? };
    let previous = index.usage.lock().get(&uid)?.disk;
    let disk = match previous {
        Some((bytes, then)) if then.total == cpu.total || cpu.at - then.at < DISK_INTERVAL => {
            (bytes, then)
        }
        _ => (disk_usage(sandboxes).await.0, cpu),
    };
    let mut all = index.usage.lock();
    let series = all.get_mut(&uid)?;
    series.disk = Some(disk);
    series.push(unix_seconds, cpu, memory_bytes);
    Some(())
}

/// Returns the size of the files that the sandboxes have written, and that of their file system.
pub(super) async fn disk_usage(sandboxes: Vec<Sandbox>) -> (u64, u64) {
    let measure = move || {
        let sizes = sandboxes.iter().filter_map(|sandbox| sandbox.runtime.disk_usage(&sandbox.id));
        let disk = sandboxes.iter().find_map(|sandbox| rustix::fs::statvfs(sandbox.dir()?).ok());
        (sizes.sum::<u64>(), disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize)))
    };
    tokio::task::spawn_blocking(measure).await.unwrap_or_default()
}

impl Series {
    fn push(&mut self, unix_seconds: u64, cpu: CpuReading, memory_bytes: u64) {
        // The first reading has no earlier one to compute a rate from.
        let Some(before) = self.cpu.replace(cpu) else { return };
        let spent = cpu.total.saturating_sub(before.total);
        let rate = spent.as_micros() * 1_000 / (cpu.at - before.at).as_micros().max(1);
        let usage = v1::Usage {
            cpu_millis: u32::try_from(rate).unwrap_or(u32::MAX),
            memory_bytes,
            ..Default::default()
        };
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        let disk_bytes = self.disk.map_or(0, |(bytes, _)| bytes);
        self.samples.push_back(v1::UsageSample { unix_seconds, usage: Some(usage), disk_bytes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_keeps_the_rates_of_its_latest_samples() {
        let start = Instant::now();
        let mut series = Series::default();
        for index in 0..1_000_u32 {
            let cpu = CpuReading { at: start + INTERVAL * index, total: INTERVAL / 4 * index };
            series.push(index.into(), cpu, 7);
        }
        assert_eq!((series.samples.len(), series.samples[0].unix_seconds), (SAMPLES_MAX, 280));
        assert_eq!(
            series.samples[0].usage,
            Some(v1::Usage { cpu_millis: 250, memory_bytes: 7, ..Default::default() })
        );
    }
}
