//! The provider under test, in a directory of its own.

use std::{
    fs,
    ops::Deref,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_node::{
    agent::engine::resources::PodResources,
    runtime::{Runtime, fake::FakeRuntime, monitored::Monitored},
};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{ExitKind, Running},
    proc_stat,
};
use tempfile::TempDir;

use crate::support::{
    container_node,
    harness::{self, Harness},
    sandboxes,
};

pub(super) const GRACE: Duration = Duration::from_secs(20);
/// Set when a case runs as an agent that is to be killed: the directory that it shares with the test.
pub(super) const AGENT_ROOT: &str = "BOSS_TEST_AGENT_ROOT";

/// Makes the spec of a pod's first sandbox from its uid, program and arguments. The programs of busybox must be there.
pub(super) type SpecFn = fn(&str, &str, &[&str]) -> Spec;

pub(super) struct Fixture<R = Monitored> {
    harness: Harness<R>,
    spec: SpecFn,
    /// The name of the running test.
    pub(super) test: &'static str,
    root: PathBuf,
    _dir: Option<TempDir>,
}

impl Fixture {
    pub(super) async fn open(provider: &'static str, spec: SpecFn, path: &'static str) -> Self {
        let (root, dir) = match std::env::var_os(AGENT_ROOT) {
            Some(root) => (PathBuf::from(root), None),
            None => {
                let dir = tempfile::tempdir().unwrap();
                (dir.path().to_owned(), Some(dir))
            }
        };
        let resources = container_node::resources(&root).await;
        let runtime = harness::runtime(provider, &harness::options(), sandboxes::settings(&root));
        let (_, test) = path.split_once("::").unwrap();
        Self { harness: Harness { runtime, resources }, spec, test, root, _dir: dir }
    }

    /// A provider as a new agent opens it, on the same directory.
    pub(super) fn reopen(&self, provider: &str) -> Harness {
        let runtime =
            harness::runtime(provider, &harness::options(), sandboxes::settings(&self.root));
        Harness { runtime, resources: self.resources.clone() }
    }
}

impl Fixture<FakeRuntime> {
    pub(super) fn fake(
        provider: &'static str,
        spec: SpecFn,
        test: &'static str,
    ) -> impl Future<Output = Self> {
        let dir = tempfile::tempdir().unwrap();
        let resources = PodResources::new(harness::images(dir.path()), None);
        let harness = Harness { runtime: FakeRuntime::named(provider), resources };
        std::future::ready(Self {
            harness,
            spec,
            test,
            root: dir.path().to_owned(),
            _dir: Some(dir),
        })
    }
}

/// The fake has no shell, but programs that do what the scripts of the life cycle's cases do.
pub(super) fn fake_spec(uid: &str, program: &str, args: &[&str]) -> Spec {
    match (program, args) {
        ("sh", [_, "exit 3"]) => sandboxes::spec(uid, "exit", &["3"]),
        ("sh", _) => sandboxes::spec(uid, "stubborn", &[]),
        _ => sandboxes::spec(uid, program, args),
    }
}

impl<R: Runtime> Fixture<R> {
    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Tests run side by side, and cgroups and the marks of processes are named after the uid: it gets the provider's name.
    pub(super) fn spec(&self, uid: &str, program: &str, args: &[&str]) -> Spec {
        (self.spec)(&format!("{uid}-{}", self.name()), program, args)
    }

    pub(super) fn script(&self, uid: &str, text: &str) -> Spec {
        self.spec(uid, "sh", &["-c", text])
    }

    pub(super) async fn run(&self, spec: &Spec) -> Running {
        self.prepare(spec).await.unwrap();
        self.start(&spec.id, &Values::default()).await.unwrap()
    }

    /// Starts a program that prints the line `ready`, and waits for that.
    pub(super) async fn run_until_ready(&self, spec: &Spec) -> Running {
        let running = self.run(spec).await;
        until("it is ready", || self.lines(&spec.id).iter().any(|line| line == "ready")).await;
        running
    }

    pub(super) async fn run_to_end(&self, spec: &Spec) -> (ExitKind, Vec<String>) {
        self.run(spec).await;
        (self.wait(&spec.id).await.unwrap().how, self.lines(&spec.id))
    }
}

impl<R> Deref for Fixture<R> {
    type Target = Harness<R>;

    fn deref(&self) -> &Harness<R> {
        &self.harness
    }
}

pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..3_000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out: {what}");
}

/// The processes of this machine that run for the sandbox.
pub(super) fn processes_of(id: &SandboxId) -> Vec<u32> {
    let variable = format!("BOSS_SANDBOX_ID={id}");
    let has_variable = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|found| found == variable.as_bytes())
    };
    proc_stat::all_pids().unwrap().into_iter().filter(has_variable).collect()
}
