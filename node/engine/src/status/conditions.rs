//! The pod conditions that the agent owns, as defined by Kubernetes. Rollouts and services count
//! pods by them.

use boss_client::sandbox::DEFAULT_USER_CONDITION;
use boss_node_runtime::container::NAME as BUILT_IN;
use boss_node_services::events::timestamp;
use boss_proto::{
    intent::{PodPhase, SandboxClass},
    lifetime::{HIBERNATED_CONDITION, RESUMED_CONDITION},
    network_groups::ADDRESS_CONDITION,
    v1::Condition,
};
use boss_sandbox::Workload;

use super::{ContainerInputs, POST_START_RUNNING, Role, StatusInputs, has_run};
use crate::lifecycle::Phase;

const INITIALIZED: &str = "Initialized";
const CONTAINERS_READY: &str = "ContainersReady";
const READY: &str = "Ready";
/// The conditions that the agent owns. All others belong to the servers.
const AGENT_CONDITIONS: [&str; 10] = [
    boss_proto::resize::IN_PROGRESS,
    ADDRESS_CONDITION,
    INITIALIZED,
    CONTAINERS_READY,
    READY,
    DEFAULT_USER_CONDITION,
    HIBERNATED_CONDITION,
    RESUMED_CONDITION,
    boss_proto::inodes::IN_USE,
    boss_proto::inodes::CHANGED,
];

/// The reason and message of a false condition.
type FalseReason = (&'static str, String);

pub(super) fn build(inputs: &StatusInputs<'_>, phase: PodPhase) -> Vec<Condition> {
    let unready = unready(inputs, phase);
    let conditions = [
        (INITIALIZED, uninitialized(inputs)),
        (CONTAINERS_READY, unready.clone()),
        // There are no readiness gates.
        (READY, unready),
    ];
    let condition = |(name, false_reason): (&str, Option<FalseReason>)| {
        let status = if false_reason.is_none() { "True" } else { "False" };
        let (reason, message) = false_reason.unwrap_or_default();
        Condition {
            r#type: name.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message,
            last_transition_time: timestamp(inputs.now_ms * 1_000),
            observed_generation: inputs.generation,
        }
    };
    let default_user = has_default_user(inputs).then_some((DEFAULT_USER_CONDITION, None));
    let is_member = inputs.has_network_groups && !inputs.pod_ip.is_empty() && !phase.is_terminal();
    let address = is_member.then_some((ADDRESS_CONDITION, None));
    conditions.into_iter().chain(default_user).chain(address).map(condition).collect()
}

/// Whether all running containers have the default user. Checks the specs that they were started
/// with, since an older agent may have started them.
fn has_default_user(inputs: &StatusInputs<'_>) -> bool {
    let uses_default_user = |entry: &ContainerInputs<'_>| {
        let workload = entry.container.spec.as_ref().map(|spec| &spec.workload);
        matches!(workload, Some(Workload::Container(container)) if container.has_default_user)
    };
    let mut running = inputs.containers.iter().filter(|entry| entry.container.running.is_some());
    [BUILT_IN, SandboxClass::Microvm.as_str(), SandboxClass::Vm.as_str()].contains(&inputs.provider)
        && running.next().is_some_and(uses_default_user)
        && running.all(uses_default_user)
}

/// Merges the agent's conditions with the stored conditions of other owners; `agent_conditions` may already
/// contain copies of those. An unchanged condition keeps its transition time.
pub(super) fn merge(agent_conditions: Vec<Condition>, stored: &[Condition]) -> Vec<Condition> {
    let keep_time = |mut condition: Condition| {
        let unchanged = stored.iter().find(|other| {
            other.r#type == condition.r#type
                && other.status == condition.status
                && other.last_transition_time.is_some()
        });
        if let Some(unchanged) = unchanged {
            condition.last_transition_time = unchanged.last_transition_time;
        }
        condition
    };
    let is_agent_owned = |condition: &Condition| AGENT_CONDITIONS.contains(&&*condition.r#type);
    let others = stored.iter().filter(|condition| !is_agent_owned(condition)).cloned();
    others.chain(agent_conditions.into_iter().filter(is_agent_owned).map(keep_time)).collect()
}

fn uninitialized(inputs: &StatusInputs<'_>) -> Option<FalseReason> {
    let is_main = |entry: &&ContainerInputs<'_>| entry.container.role == Role::Main;
    if inputs.containers.iter().filter(is_main).any(|entry| entry.container.phase != Phase::Waiting)
    {
        return None;
    }
    let incomplete = |entry: &&ContainerInputs<'_>| match entry.container.role {
        Role::Init => {
            entry.container.phase != Phase::Ended || entry.container.order_state().has_failed
        }
        Role::Sidecar => !entry.container.has_started,
        Role::Main | Role::Ephemeral => false,
    };
    let names = names(inputs.containers.iter().filter(incomplete));
    let message = format!("containers with incomplete status: [{names}]");
    (!names.is_empty()).then_some(("ContainersNotInitialized", message))
}

fn unready(inputs: &StatusInputs<'_>, phase: PodPhase) -> Option<FalseReason> {
    match phase {
        PodPhase::Succeeded => return Some(("PodCompleted", String::new())),
        PodPhase::Failed => return Some(("PodFailed", String::new())),
        _ => {}
    }
    let is_unready = |entry: &&ContainerInputs<'_>| {
        let container = entry.container;
        container.role != Role::Init && !(container.running.is_some() && container.health.is_ready)
    };
    let unready: Vec<&ContainerInputs<'_>> = inputs.containers.iter().filter(is_unready).collect();
    let problems = unready.iter().filter_map(|entry| {
        let health = &entry.container.health;
        let in_hook =
            (health.is_in_hook && entry.container.running.is_some()).then_some(POST_START_RUNNING);
        let problem = in_hook.or(health.problem.as_deref()).filter(|_| has_run(entry.container))?;
        Some(format!("; {}: {problem}", entry.container.name))
    });
    let names = names(unready.iter().copied());
    let problems: String = problems.collect();
    let message = format!("containers with unready status: [{names}]{problems}");
    (!unready.is_empty()).then_some(("ContainersNotReady", message))
}

fn names<'s, 'a: 's>(containers: impl Iterator<Item = &'s ContainerInputs<'a>>) -> String {
    containers.map(|entry| &*entry.container.name).collect::<Vec<_>>().join(" ")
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
    fn an_unchanged_condition_keeps_its_time_and_foreign_conditions_are_kept() {
        let stored = [condition("PodScheduled", "True", 1), condition("Ready", "True", 2)];
        let merged = |status| merge(vec![condition("Ready", status, 9)], &stored);
        assert_eq!(merged("True"), stored);
        assert_eq!(merged("False"), [stored[0].clone(), condition("Ready", "False", 9)]);
    }
}
