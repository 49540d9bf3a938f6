//! Submits the deletions that a controller plans to the policies and webhooks. It never waits, so a
//! protected object or a slow webhook delays no other deletion.

use std::{collections::HashMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{ids::Revision, key::Key};
use boss_raft_state::{Record, View};
use boss_server_access::error::Refusal;

use crate::{Admission, ControllerContext, Failures, NextRun};

/// How long a result is reused if neither the object nor a policy changes. Shorter than the life of
/// a reported failure.
const TTL: Duration = Duration::from_secs(30);
/// How often the controller runs while a webhook has not responded, and while a deletion is denied.
const PENDING_INTERVAL: Duration = Duration::from_millis(50);
const DENIED_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of webhook calls in flight for one namespace.
const PENDING_MAX: usize = 256;

/// The reviews of one controller's deletions.
pub struct Deletions {
    name: &'static str,
    admission: Admission,
    failures: Failures,
    clock: Arc<dyn Clock>,
    reviews: HashMap<Key, Review>,
    /// The number of reviews in this round that wait for a webhook, by namespace.
    pending: HashMap<String, usize>,
}

struct Review {
    is_allowed: bool,
    revision: Revision,
    admission_epoch: u64,
    expires_at: Duration,
}

impl Review {
    fn is_valid(&self, view: &View, key: &Key, now: Duration) -> bool {
        now < self.expires_at && self.admission_epoch == view.admission_epoch(&key.namespace)
    }
}

impl Deletions {
    /// Creates the reviews of the named controller.
    #[must_use]
    pub fn new(name: &'static str, context: &ControllerContext) -> Self {
        let admission = Admission::new(name, context.sealer.clone(), context.clock.clone());
        Self {
            name,
            admission: admission.with_webhooks(context.webhooks.clone()),
            failures: context.failures.clone(),
            clock: context.clock.clone(),
            reviews: HashMap::new(),
            pending: HashMap::new(),
        }
    }

    /// Whether the object may be deleted now. A denial is shown on the object. After `false`, the
    /// controller must ask again in each round.
    pub fn allows(&mut self, view: &View, record: &Record) -> bool {
        let key = &record.key;
        if record.is_terminating() || !self.admission.reviews_deletions(view, key.kind) {
            return true;
        }
        let now = self.clock.monotonic();
        if let Some(review) = self.reviews.get(key)
            && review.revision == record.revision
            && review.is_valid(view, key, now)
        {
            return review.is_allowed;
        }
        if self.pending.get(&key.namespace) >= Some(&PENDING_MAX) {
            return false;
        }
        let result = self.admission.check_delete(view, record);
        match &result {
            Ok(()) => self.failures.resolve(&record.metadata().uid, self.name),
            Err(Refusal::WebhookPending { .. }) => {
                *self.pending.entry(key.namespace.clone()).or_default() += 1;
                return false;
            }
            Err(refusal) => {
                let message = format!("failed to delete it, will retry: {refusal}");
                self.failures.report(record, self.name, "FailedDelete", message);
            }
        }
        let review = Review {
            is_allowed: result.is_ok(),
            revision: record.revision,
            admission_epoch: view.admission_epoch(&key.namespace),
            expires_at: now + TTL,
        };
        self.reviews.insert(key.clone(), review);
        result.is_ok()
    }

    /// Returns the objects whose deletion was recently denied.
    pub fn denied(&self) -> impl Iterator<Item = &Key> {
        self.reviews.iter().filter(|(_, review)| !review.is_allowed).map(|(key, _)| key)
    }

    /// Ends a round. Returns `next`, or an earlier time at which to try the other deletions again.
    pub fn end_round(&mut self, view: &View, next: NextRun) -> NextRun {
        let is_pending = !std::mem::take(&mut self.pending).is_empty();
        let is_denied = self.denied().next().is_some();
        let now = self.clock.monotonic();
        self.reviews.retain(|key, review| review.is_valid(view, key, now));
        let interval = if is_pending { PENDING_INTERVAL } else { DENIED_INTERVAL };
        match next {
            _ if !is_pending && !is_denied => next,
            NextRun::OnChange => NextRun::Within(interval),
            NextRun::Within(time) => NextRun::Within(time.min(interval)),
        }
    }
}
