//! Writes scheduled backups to the bucket, and collects its garbage after each backup, which is
//! when an older one stops protecting its snapshots.

mod collection;

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{key::Key, kind::Kind};
use boss_raft::{Handle, state::View};

use self::collection::Collector;
use crate::{
    admission::SYSTEM_NAMESPACE,
    bucket::Storage,
    controllers::{
        ControllerContext,
        driver::{Controller, Error, NextRun},
    },
    sealing,
};

/// The longest delay before a failed backup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between collections if scheduled backups are rarer, or disabled.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(3_600);
/// The polling interval of the schedule, and of collections that wait for a snapshot.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Maintains the bucket.
pub(crate) struct BucketMaintenance {
    storage: Storage,
    handle: Handle,
    clock: Arc<dyn Clock>,
    collector: Collector,
    /// The monotonic time until which a new cluster may lack what a backup needs.
    startup_deadline: Duration,
    /// The monotonic time before which no backup is attempted.
    retry_at: Duration,
    /// The monotonic time of the next collection.
    collect_at: Duration,
}

impl BucketMaintenance {
    /// Creates the controller for one term.
    pub(in crate::controllers) fn new(context: ControllerContext) -> Self {
        let storage = context.sessions.storage().clone();
        storage.forget_backups();
        Self {
            collector: Collector::new(context.leader, storage.clone()),
            storage,
            handle: context.handle,
            startup_deadline: context.clock.monotonic() + STARTUP_TIMEOUT,
            clock: context.clock,
            retry_at: Duration::ZERO,
            collect_at: Duration::ZERO,
        }
    }

    async fn back_up_if_due(&mut self, interval: Duration) {
        if self.clock.monotonic() < self.retry_at {
            return;
        }
        // If this fails, the backup fails too, and reports why.
        if self.storage.last_backup_ms().is_none()
            && let Ok(Some(created_ms)) = self.newest_backup_ms().await
        {
            self.storage.set_last_backup(created_ms);
        }
        let age = |created_ms| Duration::from_millis(self.clock.unix_millis().abs_diff(created_ms));
        if self.storage.last_backup_ms().is_some_and(|created_ms| age(created_ms) < interval) {
            return;
        }
        if let Err(error) = self.storage.back_up(&self.handle, &*self.clock).await {
            tracing::warn!(%error, "the scheduled backup failed");
            self.retry_at = self.clock.monotonic() + interval.min(RETRY_INTERVAL);
        }
    }

    async fn newest_backup_ms(&self) -> Result<Option<u64>, boss_bucket::Error> {
        let bucket = self.storage.bucket()?;
        let Some(name) = bucket.backups().await?.pop() else { return Ok(None) };
        Ok(Some(bucket.describe_backup(&name).await?.created_ms))
    }
}

fn is_bootstrapped(view: &View) -> bool {
    sealing::active_key(view).is_some()
        && view.get(&Key::cluster(Kind::Namespace, SYSTEM_NAMESPACE)).is_some()
}

impl Controller for BucketMaintenance {
    const NAME: &'static str = "bucket";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let Some(settings) = self.storage.settings() else { return Ok(NextRun::OnChange) };
        let backup_interval = settings.backup_interval;
        if self.clock.monotonic() < self.startup_deadline && !is_bootstrapped(&self.handle.view()) {
            return Ok(NextRun::Within(POLL_INTERVAL / 4));
        }
        if let Some(interval) = backup_interval {
            Box::pin(self.back_up_if_due(interval)).await;
        }
        let is_due = self.clock.monotonic() >= self.collect_at;
        if is_due {
            self.collect_at = self.clock.monotonic() + COLLECTION_INTERVAL;
        }
        if let Err(error) = Box::pin(self.collector.run(is_due)).await {
            tracing::warn!(%error, "garbage collection of the bucket failed");
        }
        Ok(NextRun::Within(POLL_INTERVAL))
    }

    async fn changed(&mut self) {
        self.storage.backup_attempted().await;
        self.collect_at = self.clock.monotonic();
    }
}
