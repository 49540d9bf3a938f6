//! Tracks terminated pods by termination time, to find the oldest ones above a limit. Pure.

use boss_proto::key::Key;
use boss_raft_state::Record;
use boss_server_controller::Timers;

use super::belongs_to_job;
use crate::{job, pods};

/// The terminated pods that may be deleted, ordered by termination time.
#[derive(Default)]
pub(super) struct TerminatedPods(Timers);

impl TerminatedPods {
    /// Updates the entry of a pod from its current state.
    pub(super) fn observe(&mut self, pod: &Record) {
        self.0.set(&pod.key, is_deletable(pod).then(|| pods::ended_ms(pod)));
    }

    /// Removes a deleted pod.
    pub(super) fn forget(&mut self, key: &Key) {
        self.0.set(key, None);
    }

    /// Returns the oldest pods in excess of `max`; none if `max` is 0.
    pub(super) fn surplus(&self, max: usize) -> impl Iterator<Item = &Key> {
        let count = if max == 0 { 0 } else { self.0.iter().len().saturating_sub(max) };
        self.0.iter().take(count).map(|(_, key)| key)
    }
}

/// Returns whether the pod has terminated, is not already being deleted, and is not waiting to be
/// counted by its Job.
fn is_deletable(record: &Record) -> bool {
    record.is_pod_matching(|pod| pod.phase.is_terminal() && !pod.is_terminating)
        && !(belongs_to_job(record) && job::counting::is_uncounted(record))
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource, v1::Pod};

    use super::*;

    /// Parses a pod from `name phase end`, with additional metadata.
    fn pod(text: &str, extra_metadata: &str) -> Record {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [name, phase, end] = words[..] else { panic!("{text}") };
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}, namespace: d{extra_metadata}}}\n\
             status: {{phase: {phase}, conditions: [{{type: Ready, status: 'False', \
             lastTransitionTime: '1970-01-01T00:00:{end}Z'}}]}}"
        );
        let pod = Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap();
        Record::new(pod.into_object()).unwrap()
    }

    fn surplus(terminated: &TerminatedPods, max: usize) -> Vec<&str> {
        terminated.surplus(max).map(|key| &*key.name).collect()
    }

    #[test]
    fn the_oldest_pods_above_the_limit_are_deleted() {
        let mut terminated = TerminatedPods::default();
        for text in ["a Failed 30", "b Succeeded 10", "c Running 05", "d Failed 20"] {
            terminated.observe(&pod(text, ""));
        }
        assert_eq!(surplus(&terminated, 3), [""; 0]);
        assert_eq!(surplus(&terminated, 1), ["b", "d"]);
        assert_eq!(surplus(&terminated, 0), [""; 0], "0 means no limit");
        terminated.forget(&pod("b Succeeded 10", "").key);
        assert_eq!(surplus(&terminated, 1), ["d"]);
    }

    #[test]
    fn a_pod_stays_until_its_job_has_counted_it() {
        let owner =
            ", ownerReferences: [{kind: Job, name: j, uid: u, controller: true}]".to_owned();
        let mut terminated = TerminatedPods::default();
        terminated.observe(&pod("a Failed 10", &owner));
        terminated.observe(&pod("b Failed 20", ""));
        assert_eq!(surplus(&terminated, 1), [""; 0]);
        let counted = format!("{owner}, annotations: {{{}: 'true'}}", job::counting::COUNTED);
        terminated.observe(&pod("a Failed 10", &counted));
        assert_eq!(surplus(&terminated, 1), ["a"]);
    }
}
