//! The conditions of a pod that its agent knows, as Kubernetes has them. Rollouts and services count pods by them.

use boss_client::sandbox::DEFAULT_USER_CONDITION;
use boss_proto::{intent::PodPhase, v1::Condition};
use boss_sandbox::Workload;

use super::{ContainerFacts, Facts, IN_HOOK, Role, has_run, timestamp};
use crate::{agent::engine::lifecycle::Phase, runtime::container::NAME as BUILT_IN};

const INITIALIZED: &str = "Initialized";
const CONTAINERS_READY: &str = "ContainersReady";
const READY: &str = "Ready";
/// All others are the servers'.
const OURS: [&str; 4] = [INITIALIZED, CONTAINERS_READY, READY, DEFAULT_USER_CONDITION];

/// Why something is not so.
type Why = (&'static str, String);

pub(super) fn of(facts: &Facts<'_>, phase: PodPhase) -> Vec<Condition> {
    let unready = unready(facts, phase);
    let all = [
        (INITIALIZED, uninitialized(facts)),
        (CONTAINERS_READY, unready.clone()),
        // Nothing else has to be so.
        (READY, unready),
    ];
    let condition = |(name, why): (&str, Option<Why>)| {
        let status = if why.is_none() { "True" } else { "False" };
        let (reason, message) = why.unwrap_or_default();
        Condition {
            r#type: name.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message,
            last_transition_time: timestamp(facts.now_ms * 1_000),
            observed_generation: facts.generation,
        }
    };
    let default_user = has_default_user(facts).then_some((DEFAULT_USER_CONDITION, None));
    all.into_iter().chain(default_user).map(condition).collect()
}

/// By what the containers were started with: an older agent may have done that.
fn has_default_user(facts: &Facts<'_>) -> bool {
    let has_it = |seen: &ContainerFacts<'_>| {
        let workload = seen.container.spec.as_ref().map(|spec| &spec.workload);
        matches!(workload, Some(Workload::Container(container)) if container.has_default_user)
    };
    let mut running = facts.containers.iter().filter(|seen| seen.container.running.is_some());
    facts.provider == BUILT_IN && running.next().is_some_and(has_it) && running.all(has_it)
}

/// Ours beside those of others, which may have been put beside them before. What has not changed keeps its time.
pub(super) fn merge(ours: Vec<Condition>, standing: &[Condition]) -> Vec<Condition> {
    let keep_time = |mut condition: Condition| {
        let same = standing.iter().find(|it| {
            it.r#type == condition.r#type
                && it.status == condition.status
                && it.last_transition_time.is_some()
        });
        if let Some(same) = same {
            condition.last_transition_time = same.last_transition_time;
        }
        condition
    };
    let is_ours = |condition: &Condition| OURS.contains(&&*condition.r#type);
    let others = standing.iter().filter(|condition| !is_ours(condition)).cloned();
    others.chain(ours.into_iter().filter(is_ours).map(keep_time)).collect()
}

fn uninitialized(facts: &Facts<'_>) -> Option<Why> {
    let is_main = |seen: &&ContainerFacts<'_>| seen.container.role == Role::Main;
    if facts.containers.iter().filter(is_main).any(|seen| seen.container.phase != Phase::Waiting) {
        return None;
    }
    let incomplete = |seen: &&ContainerFacts<'_>| match seen.container.role {
        Role::Init => seen.container.phase != Phase::Ended || seen.container.standing().has_failed,
        Role::Sidecar => !seen.container.has_started,
        Role::Main => false,
    };
    let names = names(facts.containers.iter().filter(incomplete));
    let message = format!("containers with incomplete status: [{names}]");
    (!names.is_empty()).then_some(("ContainersNotInitialized", message))
}

fn unready(facts: &Facts<'_>, phase: PodPhase) -> Option<Why> {
    match phase {
        PodPhase::Succeeded => return Some(("PodCompleted", String::new())),
        PodPhase::Failed => return Some(("PodFailed", String::new())),
        _ => {}
    }
    let is_unready = |seen: &&ContainerFacts<'_>| {
        let container = seen.container;
        container.role != Role::Init && !(container.running.is_some() && container.health.is_ready)
    };
    let unready: Vec<&ContainerFacts<'_>> = facts.containers.iter().filter(is_unready).collect();
    let problems = unready.iter().filter_map(|seen| {
        let health = &seen.container.health;
        let in_hook = (health.is_in_hook && seen.container.running.is_some()).then_some(IN_HOOK);
        let problem = in_hook.or(health.problem.as_deref()).filter(|_| has_run(seen.container))?;
        Some(format!("; {}: {problem}", seen.container.name))
    });
    let names = names(unready.iter().copied());
    let problems: String = problems.collect();
    let message = format!("containers with unready status: [{names}]{problems}");
    (!unready.is_empty()).then_some(("ContainersNotReady", message))
}

fn names<'s, 'a: 's>(containers: impl Iterator<Item = &'s ContainerFacts<'a>>) -> String {
    containers.map(|seen| &*seen.container.name).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(name: &str, status: &str, seconds: u64) -> Condition {
        Condition {
            r#type: name.to_owned(),
            status: status.to_owned(),
            last_transition_time: timestamp(seconds * 1_000_000),
            ..Condition::default()
        }
    }

    #[test]
    fn what_has_not_changed_keeps_its_time_and_others_conditions_stay() {
        let standing = [condition("PodScheduled", "True", 1), condition("Ready", "True", 2)];
        let merged = |status| merge(vec![condition("Ready", status, 9)], &standing);
        assert_eq!(merged("True"), standing);
        assert_eq!(merged("False"), [standing[0].clone(), condition("Ready", "False", 9)]);
    }
}
