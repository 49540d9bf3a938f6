//! Decides the order in which a StatefulSet's pods are created, updated and deleted, from their
//! positions, health and revisions alone.

/// The health of the pod at an ordinal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    /// The pod does not exist.
    Missing,
    /// The pod is being deleted and may still be running.
    Terminating,
    /// The pod has terminated and will not restart.
    Terminated,
    /// The pod is not ready.
    Unready,
    /// The pod is ready, but not yet for long enough.
    Ready,
    /// The pod has been ready for long enough.
    Available,
}

/// The progress of the rolling update at an ordinal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Revision {
    /// The update has not reached the ordinal yet.
    Old,
    /// The ordinal has the newest template.
    Newest,
    /// The update does not apply: the ordinal is below the partition or never had a pod, or the
    /// strategy is OnDelete.
    Exempt,
}

/// The state of one desired pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) health: Health,
    pub(super) revision: Revision,
    /// The pod has been unready for a long time, or cannot be created.
    pub(super) is_stuck: bool,
}

/// The set's pod management and update policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Policy {
    /// Handle one pod at a time, each after its predecessors are available.
    pub(super) is_ordered: bool,
    /// The maximum number of pods that may be unavailable during an update.
    pub(super) unavailable_max: usize,
}

/// An action on the pod at an index of the desired or surplus list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Creates a desired pod.
    Create(usize),
    /// Deletes a terminated desired pod, which is then recreated with the same revision.
    Replace(usize),
    /// Moves an ordinal to the newest revision and deletes its pod.
    Update(usize),
    /// Deletes a surplus pod.
    Remove(usize),
}

impl Pod {
    fn is_available(&self) -> bool {
        self.health == Health::Available
    }
}

/// Returns the next steps. `desired` lists the desired pods in ascending order, and `surplus` all
/// others in descending order.
pub(super) fn next_steps(desired: &[Pod], surplus: &[Health], policy: Policy) -> Vec<Step> {
    let updated = indexes_to_update(desired, surplus.is_empty(), policy);
    let mut steps: Vec<Step> = updated.iter().copied().map(Step::Update).collect();
    for (index, pod) in desired.iter().enumerate().filter(|(_, pod)| !pod.is_available()) {
        match pod.health {
            _ if updated.binary_search_by(|other| index.cmp(other)).is_ok() => {}
            Health::Missing => steps.push(Step::Create(index)),
            Health::Terminated => steps.push(Step::Replace(index)),
            _ => {}
        }
        if policy.is_ordered {
            return steps;
        }
    }
    let removable =
        if policy.is_ordered { usize::from(may_shrink(surplus)) } else { surplus.len() };
    steps.extend(
        (0..removable).filter(|index| surplus[*index] != Health::Terminating).map(Step::Remove),
    );
    steps
}

/// In ordered mode, an unhealthy last pod is deleted only if all surplus pods before it are
/// healthy.
fn may_shrink(surplus: &[Health]) -> bool {
    surplus.split_first().is_some_and(|(last, before)| {
        matches!(last, Health::Available | Health::Terminated)
            || before.iter().all(|health| *health == Health::Available)
    })
}

/// Returns the indexes to move to the newest revision now, highest first.
fn indexes_to_update(desired: &[Pod], is_scaled: bool, policy: Policy) -> Vec<usize> {
    let first_unavailable = desired.iter().position(|pod| !pod.is_available());
    let down_before = desired.iter().filter(|pod| !pod.is_available()).count();
    let is_updating = |pod: &&Pod| pod.revision == Revision::Newest && !pod.is_available();
    let mut updating = desired.iter().filter(is_updating).count();
    let mut down = down_before;
    // A stuck pod is updated out of order: it would block the update forever, and its old template
    // may be the cause. The exception is when the newest template is failing while an old template
    // works.
    let newest_fails = desired.iter().filter(is_updating).any(|pod| pod.health != Health::Missing);
    let old_works = desired.iter().any(|pod| pod.revision == Revision::Old && pod.is_available());
    let mut may_skip_ahead = !(newest_fails && old_works);
    let mut is_next = true;
    let mut indexes = Vec::new();
    for (index, pod) in desired.iter().enumerate().rev() {
        if pod.revision != Revision::Old {
            continue;
        }
        let is_due = is_next && updating < policy.unavailable_max;
        let is_updated = if matches!(pod.health, Health::Ready | Health::Available) {
            let own_downtime = usize::from(!pod.is_available());
            let is_in_order = !policy.is_ordered || (is_scaled && down_before == own_downtime);
            is_next = is_due && is_in_order && down - own_downtime < policy.unavailable_max;
            is_next
        } else {
            // In ordered mode, a pod is not recreated while one of its predecessors is down.
            let can_be_recreated = !policy.is_ordered || first_unavailable == Some(index);
            can_be_recreated && (is_due || (pod.is_stuck && may_skip_ahead))
        };
        if is_updated {
            indexes.push(index);
            updating += 1;
            down += usize::from(pod.is_available());
            may_skip_ahead = false;
        }
    }
    indexes
}

#[cfg(test)]
mod tests {
    use super::{
        Step::{Create, Remove, Replace, Update},
        *,
    };

    /// `m` is missing, `x` terminating, `e` terminated, `w` unready, `s` stuck, `r` ready and `a`
    /// available. Uppercase letters have an old revision, and `-` never had a pod.
    fn pod(letter: char) -> Pod {
        let health = match letter.to_ascii_lowercase() {
            '-' | 'm' => Health::Missing,
            'x' => Health::Terminating,
            'e' => Health::Terminated,
            'w' | 's' => Health::Unready,
            'r' => Health::Ready,
            'a' => Health::Available,
            _ => panic!("{letter}"),
        };
        let revision = match letter {
            '-' => Revision::Exempt,
            'A'..='Z' => Revision::Old,
            _ => Revision::Newest,
        };
        Pod { health, revision, is_stuck: letter.eq_ignore_ascii_case(&'s') }
    }

    #[track_caller]
    fn check(
        desired: &str,
        surplus: &str,
        is_ordered: bool,
        unavailable_max: usize,
        expected: &[Step],
    ) {
        let policy = Policy { is_ordered, unavailable_max };
        let pods: Vec<_> = desired.chars().map(pod).collect();
        let others: Vec<_> = surplus.chars().map(|letter| pod(letter).health).collect();
        assert_eq!(next_steps(&pods, &others, policy), expected, "{desired} {surplus}");
    }

    #[test]
    fn in_ordered_mode_each_pod_waits_for_its_predecessors() {
        check("---", "", true, 1, &[Create(0)]);
        check("w--", "", true, 1, &[]);
        check("a--", "", true, 1, &[Create(1)]);
        check("x-a", "", true, 1, &[]);
        check("aea", "", true, 1, &[Replace(1)]);
        check("aaa", "aa", true, 1, &[Remove(0)]);
        check("aaa", "xa", true, 1, &[]);
        check("awa", "a", true, 1, &[]);
        check("a", "ww", true, 1, &[]);
        check("a", "wa", true, 1, &[Remove(0)]);
    }

    #[test]
    fn in_parallel_mode_no_pod_waits() {
        check("-w-", "ax", false, 1, &[Create(0), Create(2), Remove(0)]);
    }

    #[test]
    fn an_update_proceeds_from_the_last_pod_to_the_first() {
        check("AAA", "", true, 1, &[Update(2)]);
        check("AAx", "", true, 1, &[]);
        check("AAw", "", true, 1, &[]);
        check("AAa", "", true, 1, &[Update(1)]);
        check("AAA", "", true, 2, &[Update(2), Update(1)]);
        check("AAw", "", false, 2, &[Update(1)]);
        check("AAW", "", true, 1, &[Update(2)]);
        check("AAR", "", true, 1, &[Update(2)]);
        check("MAM", "", false, 1, &[Update(2), Create(0)]);
        check("WAR", "", false, 1, &[]);
        check("WWW", "", false, 1, &[Update(2)]);
    }

    #[test]
    fn only_a_stuck_pod_is_updated_out_of_order_and_not_to_a_failing_template() {
        for is_ordered in [true, false] {
            check("WAA", "", is_ordered, 1, &[]);
            check("Ww", "", is_ordered, 1, &[]);
            check("SAA", "", is_ordered, 1, &[Update(0)]);
            check("SAw", "", is_ordered, 1, &[]);
        }
        check("Sm", "", true, 1, &[Update(0)]);
        // The pods may need each other to become ready.
        check("SSw", "", false, 1, &[Update(1)]);
    }
}
