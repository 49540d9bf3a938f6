//! The pods that have ended, in the order of their ends: which are the oldest above a bound. Pure.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{key::Key, kind::Kind};
use boss_raft::state::Record;

use crate::controllers::workloads::{claims::controller_of, job, pods};

/// See the file's head.
#[derive(Default)]
pub(super) struct Ended {
    by_end: BTreeSet<(u64, Key)>,
    ends: BTreeMap<Key, u64>,
}

impl Ended {
    /// Takes in how a pod is now.
    pub(super) fn hear(&mut self, pod: &Record) {
        self.forget(&pod.key);
        if let Some(at) = may_go_since_ms(pod) {
            self.by_end.insert((at, pod.key.clone()));
            self.ends.insert(pod.key.clone(), at);
        }
    }

    /// It is gone.
    pub(super) fn forget(&mut self, key: &Key) {
        if let Some((key, at)) = self.ends.remove_entry(key) {
            self.by_end.remove(&(at, key));
        }
    }

    /// The oldest, until no more than `max` are left; with 0 there is no bound.
    pub(super) fn surplus(&self, max: usize) -> impl Iterator<Item = &Key> {
        let count = if max == 0 { 0 } else { self.by_end.len().saturating_sub(max) };
        self.by_end.iter().take(count).map(|(_, key)| key)
    }
}

/// When the pod ended; `None` when it has not, is being deleted anyway, or its job has not counted it yet.
fn may_go_since_ms(record: &Record) -> Option<u64> {
    let pod = record.pod()?;
    let is_of_job = controller_of(record).is_some_and(|owner| owner.kind == Kind::Job.as_str());
    let has_ended = boss_proto::intent::PodPhase::of(pod).is_terminal();
    if !has_ended || record.is_terminating() || (is_of_job && job::counting::is_uncounted(record)) {
        return None;
    }
    Some(pods::ended_ms(pod).unwrap_or_else(|| pods::created_ms(record)))
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource, v1::Pod};

    use super::*;

    /// `name phase end`, and what stands in its metadata besides.
    fn pod(text: &str, more: &str) -> Record {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [name, phase, end] = words[..] else { panic!("{text}") };
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}, namespace: d{more}}}\n\
             status: {{phase: {phase}, conditions: [{{type: Ready, status: 'False', \
             lastTransitionTime: '1970-01-01T00:00:{end}Z'}}]}}"
        );
        let pod = Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap();
        Record::new(pod.into_object()).unwrap()
    }

    fn surplus(ended: &Ended, max: usize) -> Vec<&str> {
        ended.surplus(max).map(|key| &*key.name).collect()
    }

    #[test]
    fn the_oldest_above_the_bound_go() {
        let mut ended = Ended::default();
        for text in ["a Failed 30", "b Succeeded 10", "c Running 05", "d Failed 20"] {
            ended.hear(&pod(text, ""));
        }
        assert_eq!(surplus(&ended, 3), [""; 0]);
        assert_eq!(surplus(&ended, 1), ["b", "d"]);
        assert_eq!(surplus(&ended, 0), [""; 0], "there is no bound");
        ended.forget(&pod("b Succeeded 10", "").key);
        assert_eq!(surplus(&ended, 1), ["d"]);
    }

    #[test]
    fn a_pod_stays_until_its_job_has_counted_it() {
        let owner =
            ", ownerReferences: [{kind: Job, name: j, uid: u, controller: true}]".to_owned();
        let mut ended = Ended::default();
        ended.hear(&pod("a Failed 10", &owner));
        ended.hear(&pod("b Failed 20", ""));
        assert_eq!(surplus(&ended, 1), [""; 0]);
        let counted = format!("{owner}, annotations: {{{}: 'true'}}", job::counting::COUNTED);
        ended.hear(&pod("a Failed 10", &counted));
        assert_eq!(surplus(&ended, 1), ["a"]);
    }
}
