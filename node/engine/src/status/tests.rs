//! Tests of pod statuses, as users and controllers read them.

use boss_node_runtime::WaitReason;
use boss_node_services::probes::Health;
use boss_proto::intent::{Reason, RestartPolicy};
use boss_sandbox::files::Running;

use super::*;
use crate::container::StopReason;

/// The agent's state for a pod under test.
struct TestPod {
    phase: Phase,
    class: &'static str,
    refusal: Option<Refusal>,
    containers: Vec<Container>,
}

impl TestPod {
    fn new(phase: Phase, containers: Vec<Container>) -> Self {
        Self { phase, class: "process", refusal: None, containers }
    }

    /// A pod with one container, in the same phase as the pod.
    fn single(phase: Phase, change: impl FnOnce(&mut Container)) -> Self {
        let mut container = Container { phase, attempt: 3, runs: 3, ..Container::new("main") };
        change(&mut container);
        Self::new(phase, vec![container])
    }

    fn status(&self) -> v1::PodStatus {
        let uid = Uid::from("u");
        let inputs = |container| ContainerInputs { container, image: "", image_id: String::new() };
        pod_status(&StatusInputs {
            phase: self.phase,
            uid: &uid,
            name: "web",
            has_network_groups: false,
            ephemeral_containers: Vec::new(),
            attempt: 3,
            generation: 1,
            class: self.class.to_owned(),
            provider: "",
            host_ip: String::new(),
            pod_ip: String::new(),
            refusal: self.refusal.as_ref(),
            first_started_at_us: 0,
            containers: self.containers.iter().map(inputs).collect(),
            now_ms: 1_000,
            ready: ReadyTimes::default(),
        })
    }
}

fn exit(kind: ExitKind) -> Option<Exit> {
    Some(Exit::new(kind, 1_000_000, 2_500_000))
}

fn container(name: &str, role: Role, phase: Phase) -> Container {
    let running = Running { pid: 7, start_ticks: 1, started_at_us: 5 };
    Container {
        role,
        phase,
        attempt: 1,
        runs: 1,
        policy: RestartPolicy::Always,
        running: (phase == Phase::Running).then_some(running),
        ..Container::new(name)
    }
}

fn condition(status: &v1::PodStatus, name: &str) -> (String, String) {
    let found = status.conditions.iter().find(|condition| condition.r#type == name).unwrap();
    (found.status.clone(), found.message.clone())
}

#[test]
fn a_running_pod_shows_its_process_and_its_last_exit() {
    let status = TestPod::single(Phase::Running, |container| {
        container.running = Some(Running { pid: 42, start_ticks: 1, started_at_us: 3_000_000 });
        container.last_exit = exit(ExitKind::Signal { number: 9, out_of_memory: false });
    });
    let status = status.status();
    assert_eq!(
        (&*status.phase, &*status.sandbox_state, &*status.reason),
        ("Running", "Running", "")
    );
    let container = &status.container_statuses[0];
    assert_eq!((container.pid, container.restart_count, &*container.name), (42, 2, "main"));
    let last = container.last_state.as_ref().unwrap().terminated.as_ref().unwrap();
    assert_eq!((last.signal, last.exit_code), (9, 137));
    assert!(container.state.as_ref().unwrap().running.is_some());
    assert_eq!((&*status.sandbox_id, status.attempt), ("u-3", 3));
}

#[test]
fn the_phase_follows_from_the_exit() {
    let not_started =
        || exit(ExitKind::NotStarted { reason: "StartFailed".into(), message: "no".into() });
    let cases = [
        (Phase::Ended, exit(ExitKind::Code(0)), "Succeeded", "Exited", ""),
        (Phase::Ended, exit(ExitKind::Code(1)), "Failed", "Exited", ""),
        (Phase::Ended, not_started(), "Failed", "Failed", "StartFailed"),
        (Phase::BackingOff, not_started(), "Pending", "Failed", "StartFailed"),
        (Phase::BackingOff, exit(ExitKind::Code(1)), "Running", "Exited", "CrashLoopBackOff"),
        (Phase::BackingOff, exit(ExitKind::Code(0)), "Running", "Exited", "CrashLoopBackOff"),
    ];
    for (phase, last_exit, pod_phase, state, reason) in cases {
        let status =
            TestPod::single(phase, |container| container.last_exit = last_exit.clone()).status();
        let actual = (&*status.phase, &*status.sandbox_state, &*status.reason);
        assert_eq!(actual, (pod_phase, state, reason), "{phase:?} {last_exit:?}");
    }
}

#[test]
fn a_refused_pod_has_failed_with_the_stable_reason() {
    let refusal = Some(Refusal { reason: Reason::IsolationMismatch, message: "too weak".into() });
    let status = TestPod { refusal, ..TestPod::single(Phase::Ended, |_| {}) }.status();
    assert_eq!(
        (&*status.phase, &*status.reason, &*status.message),
        ("Failed", "IsolationMismatch", "too weak")
    );
}

#[test]
fn a_pod_that_waits_for_a_secret_names_it() {
    let missing = WaitReason::new(
        Reason::ConfigMissing,
        "ConfigMissing",
        "Secret db does not exist".to_owned(),
    );
    let status_in = |phase| {
        TestPod::single(phase, |container| container.wait_reason = Some(missing.clone())).status()
    };
    let status = status_in(Phase::Preparing);
    let actual = (&*status.phase, &*status.sandbox_state, &*status.reason, &*status.message);
    assert_eq!(actual, ("Pending", "Preparing", "ConfigMissing", "Secret db does not exist"));
    let waiting = status.container_statuses[0].state.as_ref().unwrap().waiting.as_ref().unwrap();
    assert_eq!(
        (&*waiting.reason, &*waiting.message),
        ("ConfigMissing", "Secret db does not exist")
    );
    assert_eq!(status_in(Phase::Running).reason, "", "the Secret exists by now");
}

#[test]
fn a_waiting_container_has_the_reason_that_kubernetes_uses() {
    let not_started = |reason: &str| {
        exit(ExitKind::NotStarted { reason: reason.to_owned(), message: "no".to_owned() })
    };
    let pull_wait =
        WaitReason::new(Reason::ArtifactFetchFailed, "ImagePullBackOff", "no".to_owned());
    let in_backoff =
        |last_exit| TestPod::single(Phase::BackingOff, |container| container.last_exit = last_exit);
    for (test_pod, pod, container) in [
        (
            TestPod::single(Phase::Preparing, |container| container.wait_reason = Some(pull_wait)),
            "ArtifactFetchFailed",
            "ImagePullBackOff",
        ),
        (
            TestPod::single(Phase::Preparing, |container| {
                container.pull_progress = Some("no".to_owned())
            }),
            "",
            "ContainerCreating",
        ),
        (in_backoff(not_started("StartFailed")), "StartFailed", "RunContainerError"),
        (in_backoff(not_started("CreateFailed")), "CreateFailed", "CreateContainerError"),
    ] {
        let status = TestPod { class: "container", ..test_pod }.status();
        let state = status.container_statuses[0].state.clone().unwrap();
        let waiting = state.waiting.unwrap();
        assert_eq!((&*status.reason, &*waiting.reason), (pod, container));
        assert_eq!((&*status.message, &*waiting.message), ("no", "no"));
    }
}

#[test]
fn server_owned_fields_are_kept() {
    let stored = v1::PodStatus {
        conditions: vec![v1::Condition {
            r#type: "PodScheduled".into(),
            ..v1::Condition::default()
        }],
        scheduled_at: timestamp(5),
        phase: "Unknown".into(),
        ..v1::PodStatus::default()
    };
    let merged = merge(TestPod::single(Phase::Running, |_| {}).status(), Some(&stored));
    let names: Vec<&str> = merged.conditions.iter().map(|condition| &*condition.r#type).collect();
    assert_eq!(names, ["PodScheduled", "Initialized", "ContainersReady", "Ready"]);
    assert_eq!((merged.scheduled_at, &*merged.phase), (timestamp(5), "Running"));
    assert_eq!(merge(merged.clone(), Some(&merged)), merged, "merging must be idempotent");
}

#[test]
fn a_pod_is_ready_once_all_its_containers_are() {
    let healthy = |ready| Health { is_ready: ready, has_started: true, ..Health::default() };
    let pod = |ready| {
        let web =
            Container { health: healthy(true), ..container("web", Role::Main, Phase::Running) };
        let db =
            Container { health: healthy(ready), ..container("db", Role::Main, Phase::Running) };
        TestPod::new(Phase::Running, vec![web, db]).status()
    };
    assert_eq!(condition(&pod(true), "Ready"), ("True".to_owned(), String::new()));
    let unready = pod(false);
    let message = "containers with unready status: [db]".to_owned();
    assert_eq!(condition(&unready, "ContainersReady"), ("False".to_owned(), message));
    let ready: Vec<bool> =
        unready.container_statuses.iter().map(|container| container.ready).collect();
    assert_eq!((ready, &*unready.phase), (vec![true, false], "Running"));
}

#[test]
fn a_failing_probe_is_reported_in_the_condition() {
    let problem = Some("GET /ready: responded with status 503".to_owned());
    let health = Health { is_ready: false, has_started: true, is_in_hook: false, problem };
    let web = Container { health, ..container("web", Role::Main, Phase::Running) };
    let status = TestPod::new(Phase::Running, vec![web]).status();
    let (_, message) = condition(&status, "Ready");
    assert!(message.ends_with("[web]; web: GET /ready: responded with status 503"), "{message}");
}

#[test]
fn a_container_that_was_stopped_for_its_probes_reports_the_probe_failure() {
    let pod = TestPod::single(Phase::BackingOff, |container| {
        container.last_exit = exit(ExitKind::Signal { number: 15, out_of_memory: false });
        container.stop_reason = Some(StopReason::Unhealthy);
        container.health.problem = Some("Liveness probe failed: no answer".to_owned());
    });
    let status = pod.status();
    assert_eq!(
        (&*status.reason, &*status.message),
        ("CrashLoopBackOff", "Liveness probe failed: no answer")
    );
}

#[test]
fn while_init_containers_run_a_container_waits_and_the_pod_is_pending() {
    let setup = Container {
        last_exit: exit(ExitKind::Code(1)),
        ..container("setup", Role::Init, Phase::BackingOff)
    };
    let web = Container { attempt: 0, runs: 0, ..container("web", Role::Main, Phase::Waiting) };
    let status =
        TestPod { class: "container", ..TestPod::new(Phase::BackingOff, vec![setup, web]) };
    let status = status.status();
    assert_eq!((&*status.phase, &*status.reason), ("Pending", "CrashLoopBackOff"));
    assert_eq!(
        status.message,
        "init container setup: exited with code 1; see bossctl logs web -c setup"
    );
    let waiting = |status: &v1::ContainerStatus| {
        status.state.clone().unwrap().waiting.map(|waiting| waiting.reason)
    };
    assert_eq!(waiting(&status.init_container_statuses[0]).as_deref(), Some("CrashLoopBackOff"));
    assert_eq!(waiting(&status.container_statuses[0]).as_deref(), Some("PodInitializing"));
    let (value, message) = condition(&status, "Initialized");
    assert_eq!((&*value, &*message), ("False", "containers with incomplete status: [setup]"));
}

#[test]
fn a_sidecars_exit_does_not_affect_the_pods_phase() {
    let sidecar = Container {
        has_started: true,
        last_exit: exit(ExitKind::Signal { number: 15, out_of_memory: false }),
        ..container("proxy", Role::Sidecar, Phase::Ended)
    };
    let work = |code| Container {
        last_exit: exit(ExitKind::Code(code)),
        ..container("work", Role::Main, Phase::Ended)
    };
    let mut pod = TestPod::new(Phase::Ended, vec![sidecar, work(0)]);
    assert_eq!(pod.status().phase, "Succeeded");
    pod.containers[1] = work(4);
    let status = pod.status();
    assert_eq!(status.phase, "Failed");
    assert!(status.message.contains("container work: exited with code 4"), "{}", status.message);
}
