//! The provider under test, with its own state directory.

use std::{
    any::Any,
    fs,
    ops::Deref,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_node_engine::PodResources;
use boss_node_runtime::{Runtime, fake::FakeRuntime, monitored::Monitored, registry::Options};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{ExitKind, Running},
    mark::ProcessMark,
    proc_stat,
};
use tempfile::TempDir;

use crate::support::{
    container_node,
    harness::{self, Harness},
    sandboxes,
};

pub(super) const GRACE: Duration = Duration::from_secs(20);
/// Set when a case is re-executed as an agent that the test will kill. Holds the directory shared
/// with the test.
pub(super) const AGENT_ROOT: &str = "BOSS_TEST_AGENT_ROOT";

/// Builds the spec of a pod's first sandbox from its uid, program and arguments. The sandbox must
/// provide the busybox programs.
pub(super) type SpecFn = fn(&str, &str, &[&str]) -> Spec;

pub(super) struct Fixture<R = Monitored> {
    harness: Harness<R>,
    spec: SpecFn,
    /// The name of the running test.
    pub(super) test: &'static str,
    setup: Setup,
}

/// The directory, options and back ends used to open a provider.
pub(super) struct Setup {
    /// The test's directory.
    pub(super) root: PathBuf,
    pub(super) options: Options,
    /// Back ends, which must be dropped before the directory.
    backends: Vec<Box<dyn Any>>,
    _dir: Option<TempDir>,
}

impl Setup {
    pub(super) fn new() -> Self {
        let (root, dir) = match std::env::var_os(AGENT_ROOT) {
            Some(root) => (PathBuf::from(root), None),
            None => {
                let dir = tempfile::tempdir().unwrap();
                (dir.path().to_owned(), Some(dir))
            }
        };
        let options = Options { state_dir: root.clone(), ..harness::options() };
        Self { root, options, backends: Vec::new(), _dir: dir }
    }

    /// Starts a back end and keeps it alive until the test ends. A re-executed agent skips this and
    /// uses the test's back end.
    pub(super) fn start_backend<T: 'static>(&mut self, start: impl FnOnce(&Path) -> T) {
        if std::env::var_os(AGENT_ROOT).is_none() {
            self.backends.push(Box::new(start(&self.root)));
        }
    }

    /// Opens the provider. `path` is the test's full name, including the crate.
    pub(super) async fn open(self, provider: &str, spec: SpecFn, path: &'static str) -> Fixture {
        let resources = container_node::resources(&self.root).await;
        let runtime = harness::runtime(provider, &self.options, sandboxes::settings(&self.root));
        let (_, test) = path.split_once("::").unwrap();
        Fixture { harness: Harness { runtime, resources }, spec, test, setup: self }
    }
}

impl Fixture {
    /// Opens a provider on the same directory, as a restarted agent would.
    pub(super) fn reopen(&self, provider: &str) -> Harness {
        let settings = sandboxes::settings(self.root());
        let runtime = harness::runtime(provider, &self.setup.options, settings);
        Harness { runtime, resources: self.resources.clone() }
    }
}

impl Fixture<FakeRuntime> {
    pub(super) fn fake(test: &'static str) -> Self {
        let setup = Setup::new();
        let resources = PodResources::new(harness::images(&setup.root), None);
        let harness = Harness { runtime: FakeRuntime::with_name("fake"), resources };
        Self { harness, spec: fake_spec, test, setup }
    }
}

/// The fake has no shell, so this maps the scripts of the lifecycle cases to its built-in programs.
fn fake_spec(uid: &str, program: &str, args: &[&str]) -> Spec {
    match (program, args) {
        ("sh", [_, "exit 3"]) => sandboxes::spec(uid, "exit", &["3"]),
        ("sh", _) => sandboxes::spec(uid, "stubborn", &[]),
        _ => sandboxes::spec(uid, program, args),
    }
}

impl<R: Runtime> Fixture<R> {
    pub(super) fn root(&self) -> &Path {
        &self.setup.root
    }

    /// Builds a spec. The provider's name is appended to the uid because tests run in parallel, and
    /// cgroups and process marks are named after the uid.
    pub(super) fn spec(&self, uid: &str, program: &str, args: &[&str]) -> Spec {
        (self.spec)(&format!("{uid}-{}", self.description().name()), program, args)
    }

    pub(super) fn script(&self, uid: &str, text: &str) -> Spec {
        self.spec(uid, "sh", &["-c", text])
    }

    pub(super) async fn run(&self, spec: &Spec) -> Running {
        self.prepare(spec).await.unwrap();
        self.start(&spec.id, &Values::default()).await.unwrap()
    }

    /// Starts a program and waits until it prints the line `ready`.
    pub(super) async fn run_until_ready(&self, spec: &Spec) -> Running {
        let running = self.run(spec).await;
        wait_until("the program is ready", || {
            self.lines(&spec.id).iter().any(|line| line == "ready")
        })
        .await;
        running
    }

    pub(super) async fn run_to_end(&self, spec: &Spec) -> (ExitKind, Vec<String>) {
        self.run(spec).await;
        (self.wait(&spec.id).await.unwrap().kind, self.lines(&spec.id))
    }
}

impl<R> Deref for Fixture<R> {
    type Target = Harness<R>;

    fn deref(&self) -> &Harness<R> {
        &self.harness
    }
}

pub(super) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..3_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out: {description}");
}

/// Returns the host processes that belong to the sandbox.
pub(super) fn processes_of(id: &SandboxId) -> Vec<u32> {
    let variable = format!("BOSS_SANDBOX_ID={id}");
    let has_variable = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
    };
    // A shim and its children have no environment variables.
    let has_mark = |pid: &u32| {
        ProcessMark::read(*pid).is_some_and(|mark| mark.sandbox() == ProcessMark::for_sandbox(id))
            && !proc_stat::has_exited(*pid)
    };
    let pids = proc_stat::all_pids().unwrap().into_iter();
    pids.filter(|pid| has_variable(pid) || has_mark(pid)).collect()
}
