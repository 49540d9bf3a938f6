//! Decides the order in which the containers of a pod start and stop. Pure: no I/O and no clock.
//!
//! Init containers run one after the other, each to completion. A sidecar (a restartable init
//! container) must be up before the next container starts. Then the main containers run together,
//! except that a postStart hook blocks the containers after its own. Once they have exited, the
//! sidecars stop in reverse order. An ephemeral container starts once any other has been started.

use boss_node_services::intent::Role;

use crate::lifecycle::Phase;

/// The state of one container, as far as ordering depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OrderState {
    pub(crate) role: Role,
    pub(crate) phase: Phase,
    /// The container has been up at least once.
    pub(crate) has_started: bool,
    /// The container has no successful last exit.
    pub(crate) has_failed: bool,
    /// The container was asked to stop and will not run again.
    pub(crate) is_stopping: bool,
    /// The container's postStart hook has not finished yet.
    pub(crate) blocks_later: bool,
}

/// The next step for a pod's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Nothing to do until the next event.
    Wait,
    /// Start the containers at these indices.
    Start(Vec<usize>),
    /// Stop the containers at these indices.
    Stop(Vec<usize>),
    /// No container of the pod will run again.
    Finished,
}

impl OrderState {
    fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Waiting | Phase::Ended)
    }

    fn has_failed_permanently(&self) -> bool {
        self.phase == Phase::Ended && self.has_failed
    }
}

/// Returns the next step for a pod's containers, given in order with init containers first. A
/// terminating pod only stops containers.
pub(crate) fn next(containers: &[OrderState], must_terminate: bool) -> NextStep {
    let mut main = containers.iter().filter(|container| container.role == Role::Main);
    let is_done = main.all(|container| container.phase == Phase::Ended);
    let cannot_start = containers
        .iter()
        .any(|container| container.role.is_init() && container.has_failed_permanently());
    if must_terminate || is_done || cannot_start {
        next_shutdown_step(containers)
    } else {
        next_startup_step(containers)
    }
}

fn next_startup_step(containers: &[OrderState]) -> NextStep {
    let ephemeral = indices(containers, |container| {
        container.role == Role::Ephemeral && container.phase == Phase::Waiting
    });
    let was_started =
        |container: &OrderState| matches!(container.phase, Phase::Running | Phase::BackingOff);
    if !ephemeral.is_empty() && containers.iter().any(was_started) {
        return NextStep::Start(ephemeral);
    }
    let main_started = containers
        .iter()
        .any(|container| container.role == Role::Main && container.phase != Phase::Waiting);
    let init_containers = containers
        .iter()
        .enumerate()
        .filter(|(_, container)| container.role.is_init() && !main_started);
    for (index, container) in init_containers {
        match container.phase {
            Phase::Waiting => return NextStep::Start(vec![index]),
            Phase::Ended => {}
            _ if container.role == Role::Sidecar && container.has_started => {}
            _ => return NextStep::Wait,
        }
    }
    let is_due = |container: &OrderState| {
        container.phase == Phase::Waiting && matches!(container.role, Role::Main | Role::Sidecar)
    };
    let blocker = containers
        .iter()
        .position(|container| container.role == Role::Main && container.blocks_later);
    match indices(blocker.map_or(containers, |index| &containers[..=index]), is_due) {
        due if due.is_empty() => NextStep::Wait,
        due => NextStep::Start(due),
    }
}

fn next_shutdown_step(containers: &[OrderState]) -> NextStep {
    if !containers.iter().any(OrderState::is_active) {
        return NextStep::Finished;
    }
    let non_sidecars =
        indices(containers, |container| container.is_active() && container.role != Role::Sidecar);
    let due = if non_sidecars.is_empty() {
        indices(containers, OrderState::is_active).pop().into_iter().collect()
    } else {
        non_sidecars
    };
    // A container that is still starting is stopped once it runs.
    let can_stop = |index: &usize| {
        containers[*index].phase != Phase::Starting && !containers[*index].is_stopping
    };
    match due.into_iter().filter(can_stop).collect::<Vec<_>>() {
        due if due.is_empty() => NextStep::Wait,
        due => NextStep::Stop(due),
    }
}

fn indices(containers: &[OrderState], predicate: impl Fn(&OrderState) -> bool) -> Vec<usize> {
    containers
        .iter()
        .enumerate()
        .filter(|(_, container)| predicate(container))
        .map(|(index, _)| index)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses one `ROLE:STATE` for each container. `started` is running and past its startup probe.
    fn parse_states(words: &str) -> Vec<OrderState> {
        let parse = |word: &str| {
            let (role, phase) = word.split_once(':').unwrap();
            let role = match role {
                "init" => Role::Init,
                "ephemeral" => Role::Ephemeral,
                "sidecar" => Role::Sidecar,
                _ => Role::Main,
            };
            let in_phase = |phase| OrderState {
                role,
                phase,
                has_started: false,
                has_failed: false,
                is_stopping: false,
                blocks_later: false,
            };
            match phase {
                "waiting" => in_phase(Phase::Waiting),
                "preparing" => in_phase(Phase::Preparing),
                "starting" => in_phase(Phase::Starting),
                "running" => in_phase(Phase::Running),
                "started" => OrderState { has_started: true, ..in_phase(Phase::Running) },
                "backoff" => OrderState { has_started: true, ..in_phase(Phase::BackingOff) },
                "done" => in_phase(Phase::Ended),
                "failed" => OrderState { has_failed: true, ..in_phase(Phase::Ended) },
                "stopping" => {
                    OrderState { has_started: true, is_stopping: true, ..in_phase(Phase::Running) }
                }
                other => panic!("{other}"),
            }
        };
        words.split(' ').map(parse).collect()
    }

    #[track_caller]
    fn check(words: &str, expected: &NextStep) {
        assert_eq!(next(&parse_states(words), false), *expected, "{words}");
    }

    #[test]
    fn an_ephemeral_container_neither_ends_nor_prolongs_its_pod() {
        for (states, expected) in [
            ("main:preparing ephemeral:waiting", NextStep::Wait),
            ("init:running main:waiting ephemeral:waiting", NextStep::Start(vec![2])),
            ("main:backoff ephemeral:waiting", NextStep::Start(vec![1])),
            ("main:started ephemeral:failed", NextStep::Wait),
            ("main:done ephemeral:started", NextStep::Stop(vec![1])),
            ("main:done ephemeral:waiting", NextStep::Finished),
        ] {
            assert_eq!(next(&parse_states(states), false), expected, "{states}");
        }
    }

    #[test]
    fn init_containers_run_one_after_the_other_and_then_all_others() {
        check("init:waiting init:waiting main:waiting main:waiting", &NextStep::Start(vec![0]));
        check("init:running init:waiting main:waiting main:waiting", &NextStep::Wait);
        check("init:backoff init:waiting main:waiting main:waiting", &NextStep::Wait);
        check("init:done init:waiting main:waiting main:waiting", &NextStep::Start(vec![1]));
        check("init:done init:done main:waiting main:waiting", &NextStep::Start(vec![2, 3]));
        check("init:done init:done main:running main:backoff", &NextStep::Wait);
        check("main:waiting", &NextStep::Start(vec![0]));
    }

    #[test]
    fn a_sidecar_must_start_before_the_next_container() {
        check("sidecar:waiting init:waiting main:waiting", &NextStep::Start(vec![0]));
        check("sidecar:running init:waiting main:waiting", &NextStep::Wait);
        check("sidecar:started init:waiting main:waiting", &NextStep::Start(vec![1]));
        check("sidecar:started init:done main:waiting", &NextStep::Start(vec![2]));
        // A sidecar that has been up once blocks nothing when it fails.
        check("sidecar:backoff init:done main:waiting", &NextStep::Start(vec![2]));
    }

    #[test]
    fn sidecars_stop_last_and_in_reverse_order() {
        check("sidecar:started sidecar:started main:running main:done", &NextStep::Wait);
        check("sidecar:started sidecar:started main:done main:failed", &NextStep::Stop(vec![1]));
        check("sidecar:started sidecar:stopping main:done main:failed", &NextStep::Wait);
        check("sidecar:started sidecar:failed main:done main:failed", &NextStep::Stop(vec![0]));
        check("sidecar:done sidecar:failed main:done main:failed", &NextStep::Finished);
        check("sidecar:starting main:done", &NextStep::Wait);
    }

    #[test]
    fn nothing_starts_after_an_init_container_has_failed_permanently() {
        check("sidecar:started init:failed init:waiting main:waiting", &NextStep::Stop(vec![0]));
        check("sidecar:failed init:failed init:waiting main:waiting", &NextStep::Finished);
    }

    #[test]
    fn a_container_not_started_by_the_previous_agent_is_started() {
        check("init:done main:started main:waiting", &NextStep::Start(vec![2]));
        check("init:waiting main:started", &NextStep::Wait);
    }

    #[test]
    fn a_terminating_pod_stops_its_sidecars_last() {
        let terminating = |words: &str| next(&parse_states(words), true);
        assert_eq!(
            terminating("sidecar:started main:running main:backoff main:waiting"),
            NextStep::Stop(vec![1, 2])
        );
        assert_eq!(
            terminating("sidecar:started main:stopping main:done main:waiting"),
            NextStep::Wait
        );
        assert_eq!(
            terminating("sidecar:started main:failed main:done main:waiting"),
            NextStep::Stop(vec![0])
        );
        assert_eq!(
            terminating("sidecar:failed main:failed main:done main:waiting"),
            NextStep::Finished
        );
        assert_eq!(terminating("main:waiting"), NextStep::Finished);
    }

    #[test]
    fn an_init_container_restarts_until_it_succeeds_once() {
        use boss_proto::intent::RestartPolicy::{Always, Never, OnFailure};
        for (role, pod_policy, expected) in [
            (Role::Init, Always, OnFailure),
            (Role::Init, Never, Never),
            (Role::Sidecar, Never, Always),
            (Role::Main, Always, Always),
        ] {
            assert_eq!(role.restart_policy(pod_policy), expected, "{role:?} {pod_policy:?}");
        }
    }
}
