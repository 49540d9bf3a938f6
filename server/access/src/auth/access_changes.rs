//! Notifies open streams when a credential may have been revoked or a permission removed, so that
//! each stream rechecks its caller's access. Notifications carry no details: streams read the
//! current state from the registry.

use std::{sync::Arc, time::Duration};

use boss_proto::{ids::Revision, kind::Kind};
use boss_raft::{Handle, WatchError, Watcher};
use boss_raft_state::{Event, EventKind, WatchFilter};
use tokio::sync::watch;

use super::{Authenticator, Error, Identity};

/// The minimum interval between notifications about deleted bound objects or changed permissions.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The longest wait before a stream checks its expiry again, in case the clock was changed.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The kinds that tokens can be bound to.
const BOUND_KINDS: [Kind; 4] = [Kind::Secret, Kind::ServiceAccount, Kind::SigningKey, Kind::Pod];

/// Notifications about revocations, deleted bound objects and changed permissions. Cheap to clone.
#[derive(Clone)]
pub struct AccessChanges {
    revoked: watch::Sender<()>,
    unbound: watch::Sender<()>,
    rules: watch::Sender<()>,
}

impl Default for AccessChanges {
    fn default() -> Self {
        Self {
            revoked: watch::Sender::new(()),
            unbound: watch::Sender::new(()),
            rules: watch::Sender::new(()),
        }
    }
}

impl AccessChanges {
    /// Watches the registry. Never returns.
    pub async fn follow(self, raft: Handle) {
        tokio::join!(
            self.follow_revocations(&raft),
            self.follow_bindings(&raft),
            self.follow_rules(&raft, Kind::Role),
            self.follow_rules(&raft, Kind::RoleBinding),
            self.follow_rules(&raft, Kind::ClusterRole),
            self.follow_rules(&raft, Kind::ClusterRoleBinding),
        );
    }

    /// Subscribes to notifications that a credential may have been revoked.
    pub fn revocations(&self) -> watch::Receiver<()> {
        self.revoked.subscribe()
    }

    /// Subscribes to notifications that a permission may have been removed.
    pub fn rules(&self) -> watch::Receiver<()> {
        self.rules.subscribe()
    }

    async fn follow_revocations(&self, raft: &Handle) {
        let mut watcher = follow(raft, Kind::Revocation);
        loop {
            if next_events(raft, Kind::Revocation, &mut watcher)
                .await
                .is_none_or(|events| !events.is_empty())
            {
                self.revoked.send_replace(());
            }
        }
    }

    async fn follow_bindings(&self, raft: &Handle) {
        let mut watchers = BOUND_KINDS.map(|kind| (kind, follow(raft, kind)));
        loop {
            let [secrets, accounts, keys, pods] = &mut watchers;
            let events = tokio::select! {
                events = next_events(raft, accounts.0, &mut accounts.1) => events,
                events = next_events(raft, secrets.0, &mut secrets.1) => events,
                events = next_events(raft, keys.0, &mut keys.1) => events,
                events = next_events(raft, pods.0, &mut pods.1) => events,
            };
            let has_deletion = |events: &Vec<Arc<Event>>| {
                events.iter().any(|event| event.kind == EventKind::Deleted)
            };
            if events.as_ref().is_none_or(has_deletion) {
                self.unbound.send_replace(());
                tokio::time::sleep(NOTIFY_INTERVAL_MIN).await;
            }
        }
    }

    async fn follow_rules(&self, raft: &Handle, kind: Kind) {
        let mut watcher = follow(raft, kind);
        loop {
            next_events(raft, kind, &mut watcher).await;
            self.rules.send_replace(());
            tokio::time::sleep(NOTIFY_INTERVAL_MIN).await;
        }
    }

    /// Resolves with the reason when the credential expires or is revoked.
    pub async fn wait(&self, authenticator: &Authenticator, identity: &Identity) -> Error {
        let mut revoked = self.revoked.subscribe();
        let mut unbound = self.unbound.subscribe();
        loop {
            if let Err(error) = authenticator
                .check_not_expired(identity)
                .and_then(|()| authenticator.check_not_revoked(identity))
            {
                return error;
            }
            let timeout = authenticator.time_left(identity).min(RECHECK_INTERVAL_MAX);
            // The senders cannot close: they live as long as the middleware that owns this stream.
            tokio::select! {
                _ = revoked.changed() => {}
                _ = unbound.changed(), if !identity.bound_to.is_empty() => {}
                () = tokio::time::sleep(timeout) => {}
            }
        }
    }
}

fn follow(raft: &Handle, kind: Kind) -> Watcher {
    raft.watch(WatchFilter::in_kind(kind), raft.view().revision())
}

/// Returns the next events of the kind; `None` if some may have been missed.
async fn next_events(raft: &Handle, kind: Kind, watcher: &mut Watcher) -> Option<Vec<Arc<Event>>> {
    match watcher.next().await {
        Ok(events) => Some(events),
        Err(WatchError::Expired { current }) => {
            *watcher = raft.watch(WatchFilter::in_kind(kind), Revision(current.0));
            None
        }
        // The server is stopping, and will cancel this task.
        Err(WatchError::Closed) => std::future::pending().await,
    }
}
