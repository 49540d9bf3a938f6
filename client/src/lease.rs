//! A distributed lock: a Lease that is renewed for as long as its holder lives.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_proto::{ids::Uid, key::Key, kind::Kind, object::Resource, v1};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    Client, DeleteOptions, Error, PatchOptions, Query,
    watch::{EventKind, Item},
};

/// The number of renewals per duration, so that two may fail.
const RENEWALS: u32 = 3;
/// The last fraction (1/N) of the duration is reserved for the holder to stop.
const GRACE_DIVISOR: u32 = 5;
/// How often to check the clock while sleeping. The runtime's timers stop while the machine is
/// suspended, but the lease keeps expiring.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The lease to acquire, and its holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseOptions {
    /// The lease's namespace.
    pub namespace: String,
    /// The lease's name.
    pub name: String,
    /// A human-readable name of the holder.
    pub holder: String,
    /// How long the lease is valid after a renewal, and so how long others wait if this process
    /// dies. The servers round it up to whole seconds.
    pub duration: Duration,
}

/// A held lease, renewed until this is dropped, after which it expires. [`HeldLease::release`]
/// releases it immediately.
pub struct HeldLease {
    renewal: Renewal,
    lost: CancellationToken,
    /// Set when the lease is lost: the boot time from which another process may hold it.
    expires_at: Arc<OnceLock<Duration>>,
    _renewal_guard: DropGuard,
}

impl Client {
    /// Waits until the lease is free, and acquires it. Objects that it owns are deleted when it
    /// ends.
    pub async fn hold(&self, options: &LeaseOptions, tasks: &Tasks) -> Result<HeldLease, Error> {
        let duration_seconds =
            u32::try_from(options.duration.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX);
        let lease = v1::Lease {
            metadata: Some(v1::ObjectMeta {
                name: options.name.clone(),
                namespace: options.namespace.clone(),
                ..v1::ObjectMeta::default()
            }),
            spec: Some(v1::LeaseSpec {
                holder: options.holder.clone(),
                duration_seconds,
                renewed_at: None,
                persistent: false,
            }),
            ..v1::Lease::default()
        };
        loop {
            let requested_at = self.clock().boottime();
            match self.create(lease.clone().into_object()).await {
                Ok(object) => {
                    let uid = Uid::new(object.metadata().map_or("", |metadata| &metadata.uid));
                    let key = Key::new(Kind::Lease, &*options.namespace, &*options.name);
                    let renewal = Renewal {
                        client: self.clone(),
                        key,
                        uid,
                        duration: options.duration,
                        renewed_at: requested_at,
                    };
                    // The lease is timed from the first attempt, so a slow response or retries may
                    // have used up its duration. In that case, release it and try again.
                    if !renewal.time_remaining().is_zero() {
                        return Ok(renewal.spawn(tasks));
                    }
                    renewal.release().await?;
                }
                Err(Error::AlreadyExists(_)) => self.wait_for_release(options).await?,
                Err(error) => return Err(error),
            }
        }
    }

    async fn wait_for_release(&self, options: &LeaseOptions) -> Result<(), Error> {
        let query = Query::all(Kind::Lease).in_namespace(&*options.namespace).named(&*options.name);
        let mut watch = self.watch(query);
        loop {
            match watch.next().await? {
                Item::Restarted { objects, .. } if objects.is_empty() => return Ok(()),
                Item::Event { kind: EventKind::Deleted, .. } => return Ok(()),
                Item::Restarted { .. }
                | Item::Event { .. }
                | Item::Bookmark(_)
                | Item::Interrupted(_) => {}
            }
        }
    }
}

impl HeldLease {
    /// Resolves when work under the lease must stop, because another process may hold it after
    /// [`Self::grace`]. Also resolves once the lease is found to be deleted.
    pub async fn lost(&self) {
        self.lost.cancelled().await;
    }

    /// Returns the time from [`Self::lost`] until a lease that could not be renewed expires. After
    /// the loss, returns the remainder, which is zero if the lease was deleted or expired while the
    /// machine was suspended.
    #[must_use]
    pub fn grace(&self) -> Duration {
        let grace_max = self.renewal.duration / GRACE_DIVISOR;
        let remaining = |expires_at: &Duration| {
            expires_at.saturating_sub(self.renewal.client.clock().boottime())
        };
        self.expires_at.get().map_or(grace_max, remaining).min(grace_max)
    }

    /// Returns an owner reference for objects that should be deleted when the lease ends, such as
    /// when this process dies.
    #[must_use]
    pub fn owner_reference(&self) -> v1::OwnerReference {
        v1::OwnerReference {
            kind: Kind::Lease.as_str().to_owned(),
            name: self.renewal.key.name.clone(),
            uid: self.renewal.uid.to_string(),
            ..v1::OwnerReference::default()
        }
    }

    /// Releases the lease, so that the next process can acquire it immediately.
    pub async fn release(self) -> Result<(), Error> {
        self.renewal.release().await
    }
}

#[derive(Clone)]
struct Renewal {
    client: Client,
    key: Key,
    uid: Uid,
    duration: Duration,
    /// When the last successful renewal was sent. This is conservative, because the servers start
    /// the lease duration later.
    renewed_at: Duration,
}

impl Renewal {
    fn spawn(self, tasks: &Tasks) -> HeldLease {
        let lost = CancellationToken::new();
        let renewing = tasks.token().child_token();
        let expires_at = Arc::new(OnceLock::new());
        let notify_lost = lost.clone();
        let stopped = renewing.clone();
        let renewal = self.clone();
        let expiry = Arc::clone(&expires_at);
        tasks.spawn(format!("lease {}", self.key.name), OnExit::Log, async move {
            if let Some(at) = stopped.run_until_cancelled(renewal.run()).await {
                // This cannot fail, because only this task sets the expiry.
                let _ = expiry.set(at);
                notify_lost.cancel();
            }
        });
        HeldLease { renewal: self, lost, expires_at, _renewal_guard: renewing.drop_guard() }
    }

    /// Returns the time until the holder must be notified of the loss. Time in suspend counts.
    fn time_remaining(&self) -> Duration {
        let notify_at = self.renewed_at + self.duration - self.duration / GRACE_DIVISOR;
        notify_at.saturating_sub(self.client.clock().boottime())
    }

    /// Renews until the lease is lost or only the grace period remains. Returns the boot time from
    /// which another process may hold it.
    async fn run(mut self) -> Duration {
        let preconditions =
            v1::Preconditions { uid: Some(self.uid.to_string()), resource_version: None };
        let options =
            PatchOptions { preconditions: Some(preconditions), ..PatchOptions::default() };
        let empty_patch = serde_json::json!({});
        loop {
            let clock = &**self.client.clock();
            sleep_boottime(clock, self.time_remaining().min(self.duration / RENEWALS)).await;
            let requested_at = clock.boottime();
            let result = tokio::select! {
                result = self.client.patch(&self.key, &empty_patch, &options) => result,
                () = sleep_boottime(clock, self.time_remaining()) => return self.renewed_at + self.duration,
            };
            match result {
                Ok(_) => self.renewed_at = requested_at,
                // The lease was deleted, or replaced by another of the same name.
                Err(Error::NotFound(_) | Error::Conflict { .. }) => return requested_at,
                Err(error) => {
                    tracing::warn!(lease = %self.key, %error, "lease renewal failed; retrying")
                }
            }
        }
    }

    async fn release(&self) -> Result<(), Error> {
        let options = DeleteOptions { uid: Some(self.uid.clone()), ..DeleteOptions::default() };
        match self.client.delete(&self.key, &options).await {
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Sleeps for a duration that includes time in suspend.
async fn sleep_boottime(clock: &dyn Clock, time: Duration) {
    let end = clock.boottime() + time;
    loop {
        let remaining = end.saturating_sub(clock.boottime());
        if remaining.is_zero() {
            return;
        }
        tokio::time::sleep(remaining.min(CLOCK_POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use boss_base::clock::testing::ManualClock;

    use super::*;

    #[tokio::test]
    async fn a_sleep_ends_soon_after_a_suspend_past_its_deadline() {
        let clock = ManualClock::default();
        let mut waiting = std::pin::pin!(sleep_boottime(&clock, Duration::from_secs(600)));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        clock.suspend(Duration::from_secs(3_600));
        tokio::time::timeout(Duration::from_secs(60), waiting)
            .await
            .expect("the sleep ends at the next clock check");
    }
}
