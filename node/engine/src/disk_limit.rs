//! Detects sandboxes that exceed their disk limit. The sandboxes of a node are measured one at a
//! time, and each measurement is followed by a proportionally longer pause, so large trees cost the
//! machine no more than small ones.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_node_runtime::SandboxStore;
use boss_sandbox::{SandboxId, commands};
use tokio::sync::Mutex;

/// The minimum interval between two measurements of one sandbox.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// The ratio of idle time to measuring time.
const IDLE_FACTOR: u32 = 20;

/// Serializes the disk usage measurements of all sandboxes.
#[derive(Clone)]
pub(crate) struct DiskWatch {
    lock: Arc<Mutex<()>>,
    clock: Arc<dyn Clock>,
}

impl DiskWatch {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { lock: Arc::default(), clock }
    }

    /// Resolves with the size of the sandbox's files and command records once it exceeds
    /// `bytes_max`. Resolves with `None` if the sandbox has exited or cannot be measured.
    pub(crate) async fn wait_until_exceeded(
        &self,
        store: Arc<dyn SandboxStore>,
        id: SandboxId,
        bytes_max: u64,
    ) -> Option<u64> {
        loop {
            tokio::time::sleep(MEASURE_INTERVAL).await;
            let _guard = self.lock.lock().await;
            let started_at = self.clock.monotonic();
            let measurement = {
                let store = Arc::clone(&store);
                let id = id.clone();
                let measure = move || {
                    let commands =
                        store.description().dir(&id).map_or(0, |dir| commands::disk_usage(&dir));
                    Some(store.disk_usage(&id)? + commands)
                };
                boss_base::tasks::spawn_blocking(measure).await
            };
            let bytes = measurement.ok().flatten()?;
            if bytes > bytes_max {
                return Some(bytes);
            }
            tokio::time::sleep(self.clock.monotonic().saturating_sub(started_at) * IDLE_FACTOR)
                .await;
        }
    }
}
