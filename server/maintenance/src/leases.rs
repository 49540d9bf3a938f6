//! Deletes leases that are not renewed in time. The garbage collector then deletes their
//! dependents.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{ids::Revision, key::Key, kind::Kind, object::Resource, v1::Lease};
use boss_raft_state::{Record, View};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};

/// Deletes expired leases.
pub(crate) struct Leases {
    leader: Leader,
    clock: Arc<dyn Clock>,
    changes: Changes,
    tracker: LeaseTracker,
}

impl Leases {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>) -> Self {
        let changes = leader.changes(&[Kind::Lease]);
        Self { leader, clock, changes, tracker: LeaseTracker::default() }
    }
}

impl Controller for Leases {
    const NAME: &'static str = "leases";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let (expired, next) = self.tracker.check(&self.leader.view(), self.clock.monotonic());
        // A concurrent renewal makes the delete fail, which keeps the lease.
        let writes = expired.iter().map(|record| Write::delete_unchanged(record)).collect();
        for (outcome, record) in self.leader.write(writes).await?.iter().zip(&expired) {
            was_written(outcome, &record.key)?;
        }
        Ok(next.map_or(NextRun::OnChange, NextRun::Within))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Tracks when this leader first observed each lease at its current revision. No other machine's
/// clock is used: a new leader restarts all durations, so a lease may last longer than specified,
/// but never shorter.
#[derive(Default)]
struct LeaseTracker(HashMap<Key, (Revision, Duration)>);

impl LeaseTracker {
    /// Returns the leases that have expired at `now`, and the time until the next one may expire.
    fn check(&mut self, view: &View, now: Duration) -> (Vec<Arc<Record>>, Option<Duration>) {
        let mut observed = HashMap::new();
        let mut expired: Vec<Arc<Record>> = Vec::new();
        let mut next: Option<Duration> = None;
        for record in view.list(Kind::Lease, None).filter(|record| can_expire(record)) {
            let before =
                self.0.get(&record.key).filter(|(revision, _)| *revision == record.revision);
            let since = before.map_or(now, |(_, since)| *since);
            observed.insert(record.key.clone(), (record.revision, since));
            match (since + duration(record))
                .checked_sub(now)
                .filter(|remaining| !remaining.is_zero())
            {
                Some(remaining) => next = Some(next.map_or(remaining, |next| next.min(remaining))),
                None => expired.push(Arc::clone(record)),
            }
        }
        self.0 = observed;
        (expired, next)
    }
}

fn can_expire(record: &Record) -> bool {
    let spec = Lease::from_object(&record.object).and_then(|lease| lease.spec.as_ref());
    !record.is_terminating() && !spec.is_some_and(|spec| spec.persistent)
}

fn duration(record: &Record) -> Duration {
    let seconds = record.visit(|object| {
        Lease::from_object(object)?.spec.as_ref().map(|spec| spec.duration_seconds)
    });
    Duration::from_secs(seconds.unwrap_or_default().into())
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{LeaseSpec, Namespace, Object, ObjectMeta};
    use boss_server_fixtures::registry_of;

    use super::*;

    fn meta(name: &str, namespace: &str) -> Option<ObjectMeta> {
        Some(ObjectMeta {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            ..ObjectMeta::default()
        })
    }

    /// Builds a registry with newly written leases of these durations, in seconds.
    fn registry(leases: &[(&str, u32)]) -> View {
        let lease = |(name, duration_seconds): &(&str, u32)| {
            let spec = Some(LeaseSpec {
                holder: "me".to_owned(),
                duration_seconds: *duration_seconds,
                renewed_at: None,
                persistent: false,
            });
            Object::from(Lease { metadata: meta(name, "default"), spec, ..Lease::default() })
        };
        let namespace =
            Object::from(Namespace { metadata: meta("default", ""), ..Namespace::default() });
        registry_of([namespace].into_iter().chain(leases.iter().map(lease)).collect())
    }

    fn names(expired: &[Arc<Record>]) -> Vec<&str> {
        expired.iter().map(|record| record.key.name.as_str()).collect()
    }

    #[test]
    fn a_lease_expires_when_it_is_not_written_for_its_duration() {
        let mut tracker = LeaseTracker::default();
        let seconds = Duration::from_secs;
        let view = registry(&[("long", 30), ("short", 10)]);
        let (expired, next) = tracker.check(&view, seconds(100));
        assert_eq!(
            (names(&expired), next),
            (vec![], Some(seconds(10))),
            "a new leader restarts all durations"
        );
        let (expired, next) = tracker.check(&view, seconds(109));
        assert_eq!((names(&expired), next), (vec![], Some(seconds(1))));
        let (expired, next) = tracker.check(&view, seconds(110));
        assert_eq!((names(&expired), next), (vec!["short"], Some(seconds(20))));
        // The same names at other revisions count as renewed.
        let renewed = registry(&[("other", 5), ("long", 30), ("short", 10)]);
        let (expired, next) = tracker.check(&renewed, seconds(130));
        assert_eq!((names(&expired), next), (vec![], Some(seconds(5))));
        assert_eq!(tracker.check(&registry(&[("new", 2)]), seconds(130)).1, Some(seconds(2)));
        assert_eq!(tracker.0.len(), 1, "deleted leases are forgotten");
    }
}
