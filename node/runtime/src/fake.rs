//! An in-memory provider for tests. Its commands are keywords: `sleep` runs until it is stopped,
//! `stubborn` until it is killed, `exit N` exits immediately, and anything else fails to start.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_node_images::Capture;
use boss_proto::{
    ids::Uid,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Values,
    files::{Exit, ExitKind, Running},
};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::{
    Description, Error, Record, Resources, Runtime, SandboxStore, Status,
    guest::{Guest, NoGuest},
};

/// The fake provider.
#[derive(Debug)]
pub struct FakeRuntime {
    description: Description,
    sandboxes: Mutex<BTreeMap<SandboxId, Sandbox>>,
    /// Counts changes, so that waiters check again.
    changes: watch::Sender<u64>,
    /// Whether the next probe reports the provider as unhealthy.
    fails_next_probe: AtomicBool,
    /// Whether every preparation fails, as with a full disk.
    is_broken: AtomicBool,
    /// The disk usage reported for each sandbox.
    disk_bytes: AtomicU64,
}

#[derive(Debug)]
struct Sandbox {
    spec: Spec,
    status: Status,
    is_kept: bool,
    is_suspended: bool,
}

impl Default for FakeRuntime {
    fn default() -> Self {
        Self {
            description: Description {
                name: "fake".to_owned(),
                class: SandboxClass::Process,
                root: None,
            },
            sandboxes: Mutex::default(),
            changes: watch::Sender::new(0),
            fails_next_probe: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            disk_bytes: AtomicU64::new(0),
        }
    }
}

impl FakeRuntime {
    /// Creates a provider with a custom name, for tests that need several of one class.
    #[must_use]
    pub fn with_name(name: &'static str) -> Self {
        let mut fake = Self::default();
        name.clone_into(&mut fake.description.name);
        fake
    }

    /// Creates a provider whose sandboxes have log directories, at [`SandboxId::relative_dir`]
    /// below `root`. The test writes the logs.
    #[must_use]
    pub fn with_logs(root: PathBuf) -> Self {
        let mut fake = Self::default();
        fake.description.root = Some(root);
        fake
    }

    /// Sets the disk usage that each sandbox reports.
    pub fn set_disk_usage(&self, bytes: u64) {
        self.disk_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Makes the next probe, and only that one, report the provider as unhealthy.
    pub fn fail_next_probe(&self) {
        self.fails_next_probe.store(true, Ordering::Relaxed);
    }

    /// While this is set, no sandbox can be prepared and probes report the provider as unhealthy.
    pub fn set_broken(&self, is_broken: bool) {
        self.is_broken.store(is_broken, Ordering::Relaxed);
    }

    /// Makes a running sandbox exit, as if by itself.
    pub fn end(&self, id: &SandboxId, kind: ExitKind) {
        self.change(id, |sandbox| {
            if let Status::Running(running) = &sandbox.status {
                let started_at_us = running.started_at_us;
                sandbox.status = Status::Ended(Exit::new(kind, started_at_us, started_at_us + 1));
            }
        });
    }

    fn change<T>(&self, id: &SandboxId, modify: impl FnOnce(&mut Sandbox) -> T) -> Option<T> {
        let result = self.lock().get_mut(id).map(modify);
        self.changes.send_modify(|count| *count += 1);
        result
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<SandboxId, Sandbox>> {
        self.sandboxes.lock().expect("the lock is not poisoned")
    }

    fn current_status(&self, id: &SandboxId) -> Status {
        self.lock().get(id).map_or(Status::Absent, |sandbox| sandbox.status.clone())
    }

    fn start_sync(&self, id: &SandboxId) -> Result<Running, Error> {
        let missing = Error::sandbox(Reason::StartFailed, format!("sandbox {id} was not prepared"));
        self.change(id, |sandbox| {
            match &sandbox.status {
                Status::Running(running) => return Ok(running.clone()),
                Status::Ended(Exit { kind: ExitKind::NotStarted { message, .. }, .. }) => {
                    return Err(Error::sandbox(Reason::StartFailed, message.clone()));
                }
                Status::Ended(_) => {
                    return Err(Error::sandbox(Reason::StartFailed, "the sandbox has exited"));
                }
                Status::Prepared | Status::Absent => {}
            }
            let running = Running { pid: 1, start_ticks: 1, started_at_us: 1 };
            let ended = |kind| Status::Ended(Exit::new(kind, 1, 2));
            sandbox.status = match &*sandbox.spec.program {
                "sleep" | "stubborn" => Status::Running(running.clone()),
                "exit" => {
                    let code =
                        sandbox.spec.args.first().and_then(|code| code.parse().ok()).unwrap_or(0);
                    ended(ExitKind::Code(code))
                }
                other => {
                    let message = format!("cannot start {other:?}");
                    let reason = Reason::StartFailed.to_string();
                    sandbox.status =
                        ended(ExitKind::NotStarted { reason, message: message.clone() });
                    return Err(Error::sandbox(Reason::StartFailed, message));
                }
            };
            Ok(running)
        })
        .unwrap_or(Err(missing))
    }
}

impl SandboxStore for FakeRuntime {
    fn description(&self) -> &Description {
        &self.description
    }

    fn inspect(&self, id: &SandboxId) -> Result<Record, Error> {
        let record = |sandbox: &Sandbox| Record {
            spec: Some(sandbox.spec.clone()),
            exit: match &sandbox.status {
                Status::Ended(exit) => Some(exit.clone()),
                Status::Absent | Status::Prepared | Status::Running(_) => None,
            },
            is_kept: sandbox.is_kept,
            is_suspended: sandbox.is_suspended,
            ..Record::default()
        };
        Ok(self.lock().get(id).map(record).unwrap_or_default())
    }

    fn list(&self, pod: Option<&Uid>) -> Result<Vec<SandboxId>, Error> {
        let is_match = |id: &&SandboxId| pod.is_none_or(|pod| id.uid == pod.as_str());
        Ok(self.lock().keys().filter(is_match).cloned().collect())
    }

    fn keep<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.change(id, |sandbox| sandbox.is_kept = true);
            Ok(())
        })
    }

    fn disk_usage(&self, id: &SandboxId) -> Option<u64> {
        let is_running = matches!(self.current_status(id), Status::Running(_));
        is_running.then(|| self.disk_bytes.load(Ordering::Relaxed))
    }
}

impl Runtime for FakeRuntime {
    fn probe(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(async move {
            v1::Provider {
                name: self.description.name.clone(),
                classes: vec![SandboxClass::Process.to_string()],
                healthy: !self.fails_next_probe.swap(false, Ordering::Relaxed)
                    && !self.is_broken.load(Ordering::Relaxed),
                artifact_types: vec![ArtifactType::Executable.to_string()],
                network_modes: vec![NetworkMode::Host.to_string()],
                isolation_levels: vec![Isolation::SharedHost.to_string()],
                ..v1::Provider::default()
            }
        })
    }

    fn prepare<'a>(&'a self, spec: &'a Spec, _: &'a Resources) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.is_broken.load(Ordering::Relaxed) {
                return Err(Error::sandbox(Reason::CreateFailed, "no space left on device"));
            }
            let new_sandbox = || Sandbox {
                spec: spec.clone(),
                status: Status::Prepared,
                is_kept: false,
                is_suspended: false,
            };
            self.lock().entry(spec.id.clone()).or_insert_with(new_sandbox);
            Ok(())
        })
    }

    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        _values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>> {
        Box::pin(async { self.start_sync(id) })
    }

    fn wait<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Exit, Error>> {
        Box::pin(async move {
            let mut changes = self.changes.subscribe();
            loop {
                match self.current_status(id) {
                    Status::Ended(exit) => return Ok(exit),
                    Status::Absent => {
                        return Err(Error::sandbox(
                            Reason::StatusUnknown,
                            format!("no sandbox {id}"),
                        ));
                    }
                    Status::Prepared | Status::Running(_) => {}
                }
                if changes.changed().await.is_err() {
                    return Err(Error::Broken("the provider was dropped".to_owned()));
                }
            }
        })
    }

    fn stop<'a>(&'a self, id: &'a SandboxId, _grace: Duration) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let stubborn =
                self.lock().get(id).is_some_and(|sandbox| sandbox.spec.program == "stubborn");
            let number = if stubborn { 9 } else { 15 };
            self.end(id, ExitKind::Signal { number, out_of_memory: false });
            Ok(())
        })
    }

    fn set_suspended<'a>(
        &'a self,
        id: &'a SandboxId,
        is_suspended: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if is_suspended && self.is_broken.load(Ordering::Relaxed) {
                return Err(Error::sandbox(Reason::StopFailed, "no space left on device"));
            }
            self.change(id, |sandbox| sandbox.is_suspended = is_suspended);
            Ok(())
        })
    }

    fn capture<'a>(
        &'a self,
        _id: &'a SandboxId,
        _capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(std::future::ready(Err(Error::snapshots_unsupported(&self.description.name))))
    }

    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if matches!(self.current_status(id), Status::Running(_)) {
                return Err(Error::sandbox(
                    Reason::RemoveFailed,
                    format!("sandbox {id} is still running"),
                ));
            }
            self.lock().remove(id);
            Ok(())
        })
    }

    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async { Ok(self.current_status(id)) })
    }

    fn guest(&self, _id: &SandboxId) -> Arc<dyn Guest> {
        Arc::new(NoGuest)
    }
}
