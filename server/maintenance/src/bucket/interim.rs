//! Decides when an interim backup is due. A recovery from the bucket finds a snapshot or a hibernated
//! sandbox only in a backup, so one follows each upload. Pure.

use std::time::Duration;

use boss_proto::{hibernation, key::Key, kind::Kind, storage_snapshots::Phase, v1::Pod};
use boss_raft_state::View;
use boss_server_objects::moves::FOR_POD;

use super::collection::{in_bucket, phase_in_bucket};

/// Interim backups take at most this fraction of the time, so those of a large registry are rarer.
const TIME_DIVISOR: u32 = 100;
/// The period over which that limit applies.
const BUDGET_PERIOD: Duration = Duration::from_secs(600);

/// Whether the bucket has data that its newest backup lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    No,
    /// A pod's files are uploaded, and the pod is about to leave its node.
    Soon,
    Now,
}

/// Compares the registry with the revision of the newest backup.
pub(super) fn due(view: &View, backed_up_revision: u64) -> Due {
    if in_bucket(view, None).any(|record| record.revision.0 > backed_up_revision) {
        return Due::Now;
    }
    let snapshots = view.list(Kind::StorageSnapshot, None);
    let uploaded = snapshots.filter(|record| phase_in_bucket(record) == Some(Phase::Ready));
    let due = uploaded.map(|snapshot| {
        let is_new = snapshot.revision.0 > backed_up_revision;
        let Some(name) = snapshot.metadata().annotations.get(FOR_POD) else {
            return if is_new { Due::Now } else { Due::No };
        };
        match view.get(&Key::new(Kind::Pod, &*snapshot.key.namespace, &**name)) {
            Some(pod) if pod.pod().is_some_and(hibernation::is_in_bucket) => {
                if pod.revision.0 > backed_up_revision { Due::Now } else { Due::No }
            }
            Some(pod) if is_new && pod.pod().is_some_and(is_leaving) => Due::Soon,
            Some(_) | None => Due::No,
        }
    });
    due.max().unwrap_or(Due::No)
}

fn is_leaving(pod: &Pod) -> bool {
    hibernation::is_hibernated(pod) && hibernation::failure(pod).is_none()
}

/// Limits the time that interim backups take. Its times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Budget {
    /// When all that was spent is available again.
    full_at: Duration,
}

impl Budget {
    pub(super) fn allows(&self, now: Duration) -> bool {
        self.full_at <= now + BUDGET_PERIOD
    }

    pub(super) fn spend(&mut self, from: Duration, to: Duration) {
        self.full_at = self.full_at.max(from) + to.saturating_sub(from) * TIME_DIVISOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_backups_follow_each_other_at_once_and_long_ones_take_a_hundredth_of_the_time() {
        let count = |duration: Duration, seconds: u64| {
            let mut budget = Budget::default();
            let is_written = |now: &Duration| {
                let is_allowed = budget.allows(*now);
                if is_allowed {
                    budget.spend(*now, *now + duration);
                }
                is_allowed
            };
            (0..seconds).map(Duration::from_secs).filter(is_written).count()
        };
        assert_eq!(count(Duration::from_millis(100), 60), 60);
        assert_eq!(count(Duration::from_secs(10), 36_000), 37);
    }
}
