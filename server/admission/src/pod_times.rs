//! Sets the transition times of pod conditions from the leader's clock. Rollouts compare these
//! times with that clock, and node clocks may be hours off.

use boss_proto::{intent::PodPhase, lifetime::timestamp, v1::Pod};

use super::AdmissionContext;

/// The condition whose transition time shows when a pod became ready or terminated.
const READY: &str = "Ready";

impl AdmissionContext<'_> {
    /// Replaces the transition times in an agent's status update.
    pub(super) fn set_condition_times(&self, stored: &Pod, new: &mut Pod) {
        if self.identity.node().is_some() {
            set_transition_times(stored, new, self.inputs.now_ms);
        }
    }
}

/// An unchanged condition keeps its time. A restart or a termination resets the time of `Ready`,
/// even if no change of status was observed in between.
fn set_transition_times(stored: &Pod, new: &mut Pod, now_ms: u64) {
    let restarted_or_terminated =
        restart_count(new) != restart_count(stored) || is_terminated(new) != is_terminated(stored);
    let before = stored.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let Some(status) = &mut new.status else { return };
    for condition in &mut status.conditions {
        let unchanged = before.iter().find(|previous| {
            previous.r#type == condition.r#type
                && previous.status == condition.status
                && !(restarted_or_terminated && previous.r#type == READY)
        });
        let stored_time = unchanged.and_then(|same| same.last_transition_time);
        condition.last_transition_time = Some(stored_time.unwrap_or_else(|| timestamp(now_ms)));
    }
}

/// Returns the total restart count of the pod's containers.
fn restart_count(pod: &Pod) -> u64 {
    let containers = pod.status.iter().flat_map(|status| &status.container_statuses);
    containers.map(|container| u64::from(container.restart_count)).sum()
}

fn is_terminated(pod: &Pod) -> bool {
    PodPhase::of(pod).is_terminal()
}

#[cfg(test)]
mod tests {
    use boss_proto::{manifest, object::Resource};

    use super::*;

    fn pod(phase: &str, ready: &str, since_s: i64, restarts: u32) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nstatus: {{phase: {phase}, \
             containerStatuses: [{{name: main, restartCount: {restarts}}}]}}"
        );
        let mut pod = Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap();
        let condition = |name: &str| boss_proto::v1::Condition {
            r#type: name.to_owned(),
            status: ready.to_owned(),
            last_transition_time: Some(pbjson_types::Timestamp { seconds: since_s, nanos: 0 }),
            ..Default::default()
        };
        pod.status.as_mut().unwrap().conditions = vec![condition("Initialized"), condition(READY)];
        pod
    }

    /// Returns the resulting transition times, in seconds. The node's clock reads 9,000 and the
    /// leader's 50.
    fn transition_times(before: &Pod, phase: &str, ready: &str, restarts: u32) -> [i64; 2] {
        let mut new = pod(phase, ready, 9_000, restarts);
        set_transition_times(before, &mut new, 50_000);
        let times = new.status.unwrap().conditions;
        [0, 1].map(|at| times[at].last_transition_time.unwrap().seconds)
    }

    #[test]
    fn transition_times_come_from_the_clock_of_the_leader() {
        let before = pod("Running", "True", 20, 1);
        assert_eq!(transition_times(&before, "Running", "True", 1), [20, 20]);
        assert_eq!(transition_times(&before, "Running", "False", 1), [50, 50]);
        assert_eq!(
            transition_times(&before, "Running", "True", 2),
            [20, 50],
            "the container restarted"
        );
        let unready = pod("Running", "False", 20, 1);
        assert_eq!(
            transition_times(&unready, "Failed", "False", 1),
            [20, 50],
            "the pod terminated"
        );
        assert_eq!(transition_times(&Pod::default(), "Running", "True", 0), [50, 50]);
    }
}
