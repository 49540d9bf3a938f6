//! Tests how the engine handles watch events, with an in-memory provider and no server.
#![expect(clippy::disallowed_methods, reason = "tests construct gRPC errors directly")]

mod providers;
mod starts;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use boss_base::{
    clock::SystemClock,
    pki::CertificateAuthority,
    tasks::{OnExit, Tasks},
};
use boss_client::{
    Client, Config, Credentials, Error, Source,
    watch::{EventKind, Item},
};
use boss_node_engine::{
    Engine, EngineDeps, Evictor, OrphanRetention, PodResources, Providers, status::Reporter,
};
use boss_node_host::{state_dir::Format, volumes::Volumes};
use boss_node_runtime::{
    Resources, Runtime, SandboxStore, Status, fake::FakeRuntime, monitored::owner::OwnedSandbox,
};
use boss_node_services::{
    SandboxIndex,
    events::Events,
    intent,
    service_accounts::{self, Accounts, TokenRoot},
    volumes::{self, PodVolumes},
};
use boss_proto::{
    ids::{ClusterId, NodeName, Revision, Uid},
    object::Resource,
    v1,
};
use boss_sandbox::{SandboxId, Values, files::ExitKind};
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::support::harness;

struct TestEngine {
    runtime: Arc<FakeRuntime>,
    reporter: Reporter,
    items: mpsc::Sender<Item>,
    evictor: Evictor,
    tasks: Tasks,
    dir: TempDir,
}

/// The state that an engine starts with, in addition to the provider `fake`.
#[derive(Default)]
struct Setup {
    /// True if the previous agent's state is intact.
    is_state_intact: bool,
    other_providers: Vec<Arc<dyn Runtime>>,
    /// Sandboxes on disk, each with a volume.
    existing: Vec<OwnedSandbox>,
}

impl TestEngine {
    /// Starts an engine that has adopted the sandboxes of `runtime` and waits for its first list.
    async fn start(runtime: FakeRuntime) -> Self {
        Self::start_with_state(runtime, false).await
    }

    /// Like `start`, but the caller chooses whether the previous agent's state is intact.
    async fn start_with_state(runtime: FakeRuntime, has_intact_state: bool) -> Self {
        Self::start_with(runtime, Setup { is_state_intact: has_intact_state, ..Setup::default() })
            .await
    }

    async fn start_with(runtime: FakeRuntime, setup: Setup) -> Self {
        let Setup {
            is_state_intact: has_intact_state,
            other_providers: mut runtimes,
            existing: sandboxes,
        } = setup;
        let dir = tempfile::tempdir().unwrap();
        for sandbox in &sandboxes {
            std::fs::create_dir_all(dir.path().join("volumes").join(&sandbox.id.uid).join("data"))
                .unwrap();
        }
        let runtime = Arc::new(runtime);
        runtimes.insert(0, runtime.clone());
        let tasks = Tasks::new();
        let reporter = Reporter::default();
        let providers = Providers::new(runtimes, None);
        providers.probe().await;
        let client = unreachable_client();
        let clock = Arc::new(SystemClock);
        let node = NodeName::from("n1");
        let accounts = Accounts::start(service_accounts::Settings {
            client: client.clone(),
            cluster_id: ClusterId::from("c"),
            location: TokenRoot { root: "/nowhere".into(), reader: None },
            former_root: "/nowhere".into(),
            ca_file: "/nowhere".into(),
            clock: clock.clone(),
            tasks: tasks.clone(),
        });
        let volumes = PodVolumes::start(volumes::Settings {
            client: client.clone(),
            accounts: accounts.clone(),
            volumes: Volumes::new(dir.path().join("volumes"), "test", Default::default()),
            trash_retention: Duration::ZERO,
            node: node.clone(),
            host_ip: String::new(),
            allocatable: Default::default(),
            clock: clock.clone(),
            tasks: tasks.clone(),
        });
        let mut engine = Engine::new(EngineDeps {
            events: Events::start(client.clone(), &node, clock.clone(), &tasks),
            node,
            host_ip: "10.0.0.1".to_owned(),
            allocatable: Default::default(),
            providers,
            resources: PodResources::new(harness::images(dir.path()), None),
            reporter: reporter.clone(),
            index: SandboxIndex::default(),
            accounts,
            volumes,
            format: Format::default(),
            is_state_intact: Arc::new(OnceLock::from(has_intact_state)),
            orphan_retention: OrphanRetention::open(dir.path().join("restore"), Duration::ZERO),
            client,
            clock,
            tasks: tasks.clone(),
        });
        engine.adopt(&sandboxes).await.unwrap();
        let evictor = engine.evictor();
        let (items, queue) = mpsc::channel(16);
        tasks.spawn("engine", OnExit::Log, async move { engine.run(queue).await.unwrap() });
        Self { runtime, reporter, items, evictor, tasks, dir }
    }

    async fn with_pods(pods: &[v1::Pod]) -> Self {
        let test_engine = Self::start(FakeRuntime::default()).await;
        test_engine.list(pods).await;
        test_engine
    }

    async fn list(&self, pods: &[v1::Pod]) {
        let objects = pods.iter().map(|pod| pod.clone().into_object()).collect();
        self.items.send(Item::Restarted { objects, revision: Revision(1) }).await.unwrap();
    }

    async fn send_event(&self, kind: EventKind, pod: &v1::Pod) {
        let object = pod.clone().into_object();
        self.items.send(Item::Event { kind, object, revision: Revision(2) }).await.unwrap();
    }

    fn status(&self, uid: &str) -> Option<v1::PodStatus> {
        let waiting = self.reporter.pending_statuses();
        waiting.into_iter().find(|(pod_uid, _)| pod_uid.as_str() == uid).map(|(_, status)| status)
    }

    /// Waits until the pod's status satisfies the predicate, and returns it.
    async fn wait_for_status(
        &self,
        uid: &str,
        predicate: impl Fn(&v1::PodStatus) -> bool,
    ) -> v1::PodStatus {
        for _ in 0..5_000 {
            if let Some(status) = self.status(uid).filter(&predicate) {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("timed out: the pod status is {:?}", self.status(uid));
    }

    async fn wait_for_sandbox(&self, id: &SandboxId, predicate: impl Fn(&Status) -> bool) {
        for _ in 0..5_000 {
            if predicate(&self.runtime.status(id).await.unwrap()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("timed out: the sandbox status is {:?}", self.runtime.status(id).await);
    }
}

impl Drop for TestEngine {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// Returns a client for an address where nothing listens, so the engine's registry requests never
/// complete.
fn unreachable_client() -> Client {
    let issuer = CertificateAuthority::generate("c").unwrap();
    let servers = vec!["127.0.0.1:1".parse().unwrap()];
    let ca = Source::Inline(issuer.cert_pem().to_owned());
    Client::connect(Config::new(servers, ca, Credentials::Token(Source::Inline("none".to_owned()))))
        .unwrap()
}

fn pod(uid: &str, program: &[&str]) -> v1::Pod {
    let container = v1::Container {
        name: "main".to_owned(),
        command: program.iter().map(|word| (*word).to_owned()).collect(),
        ..v1::Container::default()
    };
    v1::Pod {
        metadata: Some(v1::ObjectMeta {
            name: uid.to_owned(),
            namespace: "default".to_owned(),
            uid: uid.to_owned(),
            generation: 1,
            ..v1::ObjectMeta::default()
        }),
        spec: Some(v1::PodSpec {
            node_name: "n1".to_owned(),
            containers: vec![container],
            ..v1::PodSpec::default()
        }),
        ..v1::Pod::default()
    }
}

fn with_restart_always(mut pod: v1::Pod) -> v1::Pod {
    pod.spec.as_mut().unwrap().restart_policy = "Always".to_owned();
    pod
}

fn with_deletion_timestamp(mut pod: v1::Pod) -> v1::Pod {
    pod.metadata.as_mut().unwrap().deletion_timestamp =
        Some(pbjson_types::Timestamp { seconds: 1, nanos: 0 });
    pod
}

fn id(uid: &str, attempt: u32) -> SandboxId {
    SandboxId::new(&Uid::from(uid), attempt)
}

/// Returns a runtime with a sandbox that an earlier agent left running.
async fn runtime_with_running_sandbox(pod: &v1::Pod) -> FakeRuntime {
    let runtime = FakeRuntime::default();
    start(&runtime, pod, 1, "main").await;
    runtime
}

async fn start(runtime: &FakeRuntime, pod: &v1::Pod, attempt: u32, container: &str) {
    let id = id(&pod.metadata().unwrap().uid, attempt);
    let execution =
        intent::Execution { id: id.clone(), container, restarts: 0, failures_before: 0 };
    let node = intent::Node { name: "n1", address: "", allocatable: Default::default() };
    let spec = intent::sandbox(pod, execution, node).unwrap();
    runtime.prepare(&spec, &Resources::default()).await.unwrap();
    runtime.start(&id, &Values::default()).await.unwrap();
}

#[tokio::test]
async fn a_bound_pod_runs_and_is_reported() {
    let test_engine = TestEngine::with_pods(&[pod("a", &["sleep"])]).await;
    let status = test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    assert_eq!((status.attempt, &*status.sandbox_id, &*status.host_ip), (1, "a-1", "10.0.0.1"));
    assert_eq!(
        (&*status.provider, &*status.class, status.observed_generation),
        ("fake", "process", 1)
    );
    assert!(status.runtime_ready_at.is_some() && status.start_time.is_some());
}

#[tokio::test]
async fn a_killed_container_restarts_as_a_new_attempt_and_keeps_its_last_state() {
    let test_engine = TestEngine::with_pods(&[with_restart_always(pod("a", &["sleep"]))]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    test_engine.runtime.end(&id("a", 1), ExitKind::Signal { number: 9, out_of_memory: false });
    let status = test_engine
        .wait_for_status("a", |status| status.attempt == 2 && status.sandbox_state == "Running")
        .await;
    let container = &status.container_statuses[0];
    assert_eq!(container.restart_count, 1);
    assert_eq!(container.last_state.as_ref().unwrap().terminated.as_ref().unwrap().signal, 9);
}

#[tokio::test]
async fn a_pod_that_may_not_restart_finishes_with_its_exit_code() {
    let test_engine =
        TestEngine::with_pods(&[pod("good", &["exit", "0"]), pod("bad", &["exit", "3"])]).await;
    let good = test_engine.wait_for_status("good", |status| status.phase == "Succeeded").await;
    assert_eq!(good.container_statuses[0].restart_count, 0);
    let bad = test_engine.wait_for_status("bad", |status| status.phase == "Failed").await;
    let terminated = bad.container_statuses[0].state.as_ref().unwrap().terminated.as_ref().unwrap();
    assert_eq!((terminated.exit_code, &*bad.reason), (3, ""));
}

#[tokio::test]
async fn a_pod_that_this_node_cannot_run_fails_with_a_stable_reason() {
    let pod_with = |uid: &str, change: fn(&mut v1::PodSpec)| {
        let mut pod = pod(uid, &["sleep"]);
        change(pod.spec.as_mut().unwrap());
        pod
    };
    let test_engine = TestEngine::with_pods(&[
        pod_with("wasm", |spec| spec.sandbox_class = "wasm".into()),
        pod_with("teapot", |spec| spec.sandbox_class = "teapot".into()),
        pod_with("strong", |spec| spec.isolation = "hardwareVirtualized".into()),
        pod_with("nothing", |spec| spec.containers[0].command.clear()),
        pod_with("missing", |spec| spec.containers[0].command = vec!["/no/such/program".into()]),
    ])
    .await;
    for (uid, reason) in [
        ("wasm", "ProviderUnavailable"),
        ("teapot", "UnsupportedClass"),
        ("strong", "IsolationMismatch"),
        ("nothing", "InvalidSpec"),
        ("missing", "StartFailed"),
    ] {
        let status = test_engine.wait_for_status(uid, |status| status.phase == "Failed").await;
        assert_eq!(status.reason, reason, "{uid}: {}", status.message);
        assert!(!status.message.is_empty());
    }
}

#[tokio::test]
async fn a_deleted_pod_is_stopped_and_its_sandbox_removed() {
    let test_engine = TestEngine::with_pods(&[pod("a", &["sleep"])]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    test_engine
        .send_event(EventKind::Modified, &with_deletion_timestamp(pod("a", &["sleep"])))
        .await;
    test_engine.wait_for_sandbox(&id("a", 1), |status| *status == Status::Absent).await;
}

#[tokio::test]
async fn a_pod_deleted_during_backoff_is_not_restarted() {
    let test_engine = TestEngine::with_pods(&[with_restart_always(pod("a", &["exit", "1"]))]).await;
    test_engine.wait_for_status("a", |status| status.sandbox_state == "Exited").await;
    test_engine
        .send_event(
            EventKind::Modified,
            &with_deletion_timestamp(with_restart_always(pod("a", &["exit", "1"]))),
        )
        .await;
    test_engine.wait_for_sandbox(&id("a", 1), |status| *status == Status::Absent).await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert!(
        test_engine.runtime.list(None).unwrap().is_empty(),
        "nothing must start after the backoff"
    );
}

#[tokio::test]
async fn a_pod_that_cannot_be_suspended_reports_why_and_keeps_running() {
    let in_state = |state: &str| {
        let mut pod = pod("a", &["sleep"]);
        state.clone_into(&mut pod.spec.as_mut().unwrap().run_state);
        pod
    };
    let test_engine = TestEngine::with_pods(&[in_state("Running")]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    test_engine.runtime.set_broken(true);
    test_engine.send_event(EventKind::Modified, &in_state("Suspended")).await;
    let status = test_engine.wait_for_status("a", |status| status.reason == "SuspendFailed").await;
    assert_eq!((&*status.sandbox_state, &*status.message), ("Running", "no space left on device"));

    test_engine.send_event(EventKind::Modified, &in_state("Running")).await;
    test_engine.wait_for_status("a", |status| status.reason.is_empty()).await;
    test_engine.runtime.set_broken(false);
    test_engine.send_event(EventKind::Modified, &in_state("Suspended")).await;
    test_engine.wait_for_status("a", |status| status.sandbox_state == "Suspended").await;
    assert!(test_engine.runtime.inspect(&id("a", 1)).unwrap().is_suspended);
}

#[tokio::test]
async fn a_pod_that_left_the_registry_is_stopped() {
    let test_engine = TestEngine::with_pods(&[pod("a", &["sleep"])]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    test_engine.send_event(EventKind::Deleted, &pod("a", &["sleep"])).await;
    test_engine.wait_for_sandbox(&id("a", 1), |status| *status == Status::Absent).await;
}

#[tokio::test]
async fn an_adopted_sandbox_continues_as_the_same_attempt() {
    let pod = pod("a", &["sleep"]);
    let test_engine = TestEngine::start(runtime_with_running_sandbox(&pod).await).await;
    test_engine.list(std::slice::from_ref(&pod)).await;
    let status = test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    assert_eq!((status.attempt, status.container_statuses[0].restart_count), (1, 0));
    assert_eq!(test_engine.runtime.list(None).unwrap(), [id("a", 1)]);
    test_engine.runtime.end(&id("a", 1), ExitKind::Code(0));
    test_engine.wait_for_status("a", |status| status.phase == "Succeeded").await;
}

#[tokio::test]
async fn a_restart_interrupted_by_an_agent_crash_is_completed() {
    let mut pod = pod("a", &["sleep"]);
    let spec = pod.spec.as_mut().unwrap();
    let other = v1::Container { name: "other".to_owned(), ..spec.containers[0].clone() };
    spec.containers.push(other);
    let runtime = FakeRuntime::default();
    start(&runtime, &pod, 1, "other").await;
    runtime.stop(&id("a", 1), Duration::ZERO).await.unwrap();
    runtime.keep(&id("a", 1)).await.unwrap();
    start(&runtime, &pod, 2, "main").await;
    let test_engine = TestEngine::start(runtime).await;
    test_engine.list(std::slice::from_ref(&pod)).await;
    test_engine.wait_for_sandbox(&id("a", 3), |status| matches!(status, Status::Running(_))).await;
    assert!(matches!(test_engine.runtime.status(&id("a", 2)).await, Ok(Status::Running(_))));
}

#[tokio::test]
async fn an_unlisted_sandbox_is_kept_while_the_registry_is_unreachable() {
    let test_engine =
        TestEngine::start(runtime_with_running_sandbox(&pod("a", &["sleep"])).await).await;
    test_engine.list(&[]).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(matches!(test_engine.runtime.status(&id("a", 1)).await.unwrap(), Status::Running(_)));
}

#[tokio::test]
async fn losing_all_servers_stops_nothing() {
    let test_engine = TestEngine::with_pods(&[pod("a", &["sleep"])]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    let lost = Error::from_status(&tonic::Status::unavailable("gone"));
    test_engine.items.send(Item::Interrupted(lost)).await.unwrap();
    test_engine.send_event(EventKind::Added, &pod("b", &["sleep"])).await;
    test_engine.wait_for_status("b", |status| status.phase == "Running").await;
    assert!(matches!(test_engine.runtime.status(&id("a", 1)).await.unwrap(), Status::Running(_)));
}

#[tokio::test]
async fn a_pending_pod_still_starts_after_an_agent_restart() {
    let pod_with_status = |uid: &str, phase: &str| {
        let mut pod = pod(uid, &["sleep"]);
        pod.status =
            Some(v1::PodStatus { phase: phase.into(), attempt: 1, ..v1::PodStatus::default() });
        pod
    };
    let pods = [pod_with_status("waited", "Pending"), pod_with_status("ran", "Running")];
    let test_engine = TestEngine::start_with_state(FakeRuntime::default(), true).await;
    test_engine.list(&pods).await;
    test_engine.wait_for_status("waited", |status| status.phase == "Running").await;
    test_engine.wait_for_status("ran", |status| status.reason == "StatusUnknown").await;

    let test_engine = TestEngine::with_pods(&pods).await;
    test_engine.wait_for_status("waited", |status| status.reason == "StatusUnknown").await;
}

#[tokio::test]
async fn a_deadline_that_is_set_or_lowered_ends_a_running_pod() {
    let with_deadline = |uid: &str, seconds: Option<u32>| {
        let mut pod = pod(uid, &["sleep"]);
        pod.spec.as_mut().unwrap().active_deadline_seconds = seconds;
        pod
    };
    let test_engine =
        TestEngine::with_pods(&[with_deadline("set", None), with_deadline("lowered", Some(3_600))])
            .await;
    for uid in ["set", "lowered"] {
        test_engine.wait_for_status(uid, |status| status.phase == "Running").await;
    }
    // The agent learns of one change from its watch, and of the other from a new list.
    test_engine.send_event(EventKind::Modified, &with_deadline("set", Some(1))).await;
    test_engine.wait_for_status("set", |status| status.reason == "DeadlineExceeded").await;
    test_engine.list(&[with_deadline("set", Some(1)), with_deadline("lowered", Some(1))]).await;
    test_engine.wait_for_status("lowered", |status| status.reason == "DeadlineExceeded").await;
}

#[tokio::test]
async fn a_pod_that_ran_here_before_the_state_was_lost_does_not_run_twice() {
    let pod_with_status = |uid: &str| {
        let mut pod = pod(uid, &["sleep"]);
        pod.status =
            Some(v1::PodStatus { phase: "Running".into(), attempt: 4, ..v1::PodStatus::default() });
        pod
    };
    let test_engine = TestEngine::with_pods(&[
        pod_with_status("never"),
        with_restart_always(pod_with_status("always")),
    ])
    .await;
    let status = test_engine.wait_for_status("never", |status| status.phase == "Failed").await;
    assert_eq!(status.reason, "StatusUnknown");
    let status =
        test_engine.wait_for_status("always", |status| status.sandbox_state == "Running").await;
    assert_eq!(status.attempt, 5, "attempts must continue from the number in the registry");
}

#[tokio::test]
async fn a_pod_whose_start_may_have_been_lost_with_the_state_does_not_run_twice() {
    // The pod's node was lost before any start was reported.
    let unknown = |uid: &str| {
        let mut pod = pod(uid, &["sleep"]);
        pod.status = Some(v1::PodStatus { phase: "Unknown".into(), ..v1::PodStatus::default() });
        pod
    };
    let first = [unknown("never"), with_restart_always(unknown("always")), pod("new", &["sleep"])];
    let test_engine = TestEngine::with_pods(&first).await;
    let status = test_engine.wait_for_status("never", |status| status.phase == "Failed").await;
    assert_eq!(status.reason, "StatusUnknown");
    for uid in ["always", "new"] {
        test_engine.wait_for_status(uid, |status| status.phase == "Running").await;
    }

    // An agent knows which pods it started, and which ones a predecessor with intact state started.
    test_engine.list(&[unknown("later")]).await;
    test_engine.wait_for_status("later", |status| status.phase == "Running").await;
    let test_engine = TestEngine::start_with_state(FakeRuntime::default(), true).await;
    test_engine.list(&[unknown("never")]).await;
    test_engine.wait_for_status("never", |status| status.phase == "Running").await;
}

#[tokio::test]
async fn a_status_overwritten_by_another_writer_is_reported_again() {
    let test_engine = TestEngine::with_pods(&[pod("a", &["sleep"])]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    let mut lost = pod("a", &["sleep"]);
    lost.status = Some(v1::PodStatus { phase: "Unknown".into(), ..v1::PodStatus::default() });
    test_engine.send_event(EventKind::Modified, &lost).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
}

#[tokio::test]
async fn a_pod_marked_failed_while_the_node_was_unreachable_is_stopped_permanently() {
    let test_engine = TestEngine::with_pods(&[with_restart_always(pod("a", &["sleep"]))]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    let mut failed = with_restart_always(pod("a", &["sleep"]));
    failed.status = Some(v1::PodStatus { phase: "Failed".into(), ..v1::PodStatus::default() });
    test_engine.send_event(EventKind::Modified, &failed).await;
    test_engine.wait_for_sandbox(&id("a", 1), |status| matches!(status, Status::Ended(_))).await;
    let status = test_engine.wait_for_status("a", |status| status.sandbox_state == "Exited").await;
    assert_eq!(
        (&*status.phase, status.attempt),
        ("Failed", 1),
        "the pod must not restart, even with restartPolicy Always"
    );
}

#[tokio::test]
async fn a_deleted_pod_held_by_a_finalizer_reports_no_pid() {
    let mut finalized_pod = pod("a", &["sleep"]);
    finalized_pod.metadata.as_mut().unwrap().finalizers = vec!["example.com/cleanup".into()];
    let test_engine = TestEngine::with_pods(std::slice::from_ref(&finalized_pod)).await;
    let running = test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    let mut finalized_pod = with_deletion_timestamp(finalized_pod);
    finalized_pod.status = Some(running);
    test_engine.send_event(EventKind::Modified, &finalized_pod).await;
    let status = test_engine.wait_for_status("a", |status| status.sandbox_state == "Removed").await;
    assert!(status.container_statuses.iter().all(|container| container.pid == 0), "{status:?}");
}

#[tokio::test]
async fn under_disk_pressure_pods_beyond_their_request_are_evicted_by_priority_and_then_by_excess()
{
    // Name, priority, request in MiB and usage in MiB.
    let cases = [
        ("within", -5, 900, 800),
        ("tiny", -5, 0, 1),
        ("low", -1, 0, 10),
        ("greedy", 0, 10, 110),
        ("large", 0, 500, 550),
        ("high", 7, 0, 999),
        ("critical", 2_000_000_000, 0, 999),
    ];
    let pods = cases.map(|(name, priority, request, _)| {
        let mut pod = with_restart_always(pod(name, &["sleep"]));
        let requests = v1::ResourceList { disk: format!("{request}Mi"), ..Default::default() };
        let spec = pod.spec.as_mut().unwrap();
        spec.resources = Some(v1::Resources { requests: Some(requests), limits: None });
        spec.priority = Some(priority);
        pod
    });
    let test_engine = TestEngine::with_pods(&pods).await;
    let mut usage = std::collections::BTreeMap::new();
    for (name, _, _, used) in cases {
        test_engine.wait_for_status(name, |status| status.phase == "Running").await;
        usage.insert(Uid::from(name), used << 20);
    }
    let mut evicted = Vec::new();
    while let Some(uid) = test_engine.evictor.evict(usage.clone(), 2 << 20).await {
        let status =
            test_engine.wait_for_status(uid.as_str(), |status| status.phase == "Failed").await;
        assert_eq!(status.reason, "Evicted");
        usage.remove(&uid);
        evicted.push(uid.to_string());
    }
    assert_eq!(evicted, ["low", "greedy", "large", "high"]);
}

#[tokio::test]
async fn a_pod_that_exceeds_its_disk_limit_fails_and_is_not_restarted() {
    let limit =
        v1::ResourceList { ephemeral_storage: "10Mi".into(), ..v1::ResourceList::default() };
    let mut pod = with_restart_always(pod("a", &["sleep"]));
    pod.spec.as_mut().unwrap().resources =
        Some(v1::Resources { limits: Some(limit), ..v1::Resources::default() });
    let test_engine = TestEngine::with_pods(&[pod]).await;
    test_engine.wait_for_status("a", |status| status.phase == "Running").await;
    test_engine.runtime.set_disk_usage(52 << 20);
    let status = test_engine.wait_for_status("a", |status| status.phase == "Failed").await;
    assert_eq!((&*status.reason, status.attempt), ("DiskLimitExceeded", 1));
    assert!(
        status.message.contains("52.0 MiB") && status.message.contains("10Mi"),
        "{}",
        status.message
    );
}
