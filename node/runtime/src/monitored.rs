//! The sandbox lifecycle that all providers share: each sandbox is a directory and a process under
//! its own monitor. Prepares, starts, stops and removes sandboxes, and adopts those of a previous
//! agent. The provider-specific parts are behind [`Provider`].

mod checkpoint_size;
mod ended_logs;
mod hibernation;
mod orphaned;
mod orphans;
pub mod owner;
mod pod_hibernation;
mod resize;
mod retained_files;
mod state;
pub(crate) mod stop_limit;
mod store;
mod suspended;
mod sweep;
mod trial;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{clock::Clock, failpoints, metric_definitions::node::PROVIDER_ERRORS};
use boss_node_images::Capture;
use boss_proto::{intent::Reason, resize::Size, v1};
use boss_sandbox::{
    SandboxId, Spec, Values, Workload,
    cgroup::Layout,
    control::{Connection, Request},
    files::{self, Exit, FORMAT, ImageRef, LogLimits, Plan, Running},
    launcher::{LaunchError, Launcher},
    spec::SANDBOX_ID_VARIABLE,
};
use futures_util::{FutureExt, future::BoxFuture};

pub use self::hibernation::{container_root, is_imported, move_if_present};
pub(crate) use self::retained_files::inherits_used_files;
pub use self::stop_limit::STOP_LIMIT;
pub(super) use self::sweep::kill_until_absent;
pub use self::{ended_logs::EndedLogs, orphans::kill_orphans};
use super::{
    Description, Error, Paused, Provider, Resources, Runtime, SandboxStore, Status, guest::Guest,
};

/// After the grace period the monitor kills the sandbox's processes until none is left. If that
/// takes longer than this, the stop fails and is retried.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The directory, next to a pod's sandboxes, into which its storage snapshot is restored.
pub const IMPORT_DIR: &str = "import";

/// The settings that all providers of a node share.
#[derive(Clone)]
pub struct Settings {
    /// The directory of all sandboxes.
    pub root: PathBuf,
    /// Starts the monitors.
    pub launcher: Arc<Launcher>,
    /// The cgroup hierarchies in which limits can be set.
    pub cgroups: Layout,
    /// The size limits of each sandbox's log.
    pub log: LogLimits,
    /// The default task limit of a sandbox; 0 means no limit.
    pub tasks_max: u64,
    /// The total size limit for the logs of all exited sandboxes, across providers.
    pub ended_logs: EndedLogs,
    /// Grants the disk space for checkpoints.
    pub ledger: boss_node_host::disk::Ledger,
    /// Where the usage of removed sandboxes is kept for accounting; `None` discards it.
    pub usage_dir: Option<PathBuf>,
    /// The time source.
    pub clock: Arc<dyn Clock>,
}

/// What a snapshot includes. That of a VM always has its memory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    Default,
    WithMemory,
}

/// The sandboxes of one provider.
pub struct Monitored {
    provider: Box<dyn Provider>,
    description: Description,
    settings: Settings,
    /// The latency of the latest start, in microseconds; 0 before the first.
    start_latency_us: AtomicU32,
    suspensions: suspended::Locks,
}

impl Monitored {
    /// Adopts the provider's sandboxes in `settings.root`.
    pub fn open(provider: Box<dyn Provider>, settings: Settings) -> Result<Self, Error> {
        let description = Description {
            name: provider.name().to_owned(),
            class: provider.class(),
            root: Some(settings.root.clone()),
        };
        let runtime = Self {
            provider,
            description,
            settings,
            suspensions: suspended::Locks::default(),
            start_latency_us: AtomicU32::new(0),
        };
        for id in runtime.list(None)? {
            if let Some(plan) = runtime.read_plan(&id)? {
                runtime.provider.adopt(&plan);
            }
            // A previous agent may have crashed while the sandbox was briefly frozen.
            if !runtime.is_marked_suspended(&id)
                && let Err(error) = runtime.thaw(&id)
            {
                tracing::warn!(sandbox = %id, %error, "cannot thaw the sandbox");
            }
        }
        Ok(runtime)
    }

    /// The directory of a sandbox, whether it exists or not.
    #[must_use]
    pub fn dir(&self, id: &SandboxId) -> PathBuf {
        self.settings.root.join(id.relative_dir())
    }

    /// Returns the sandbox's directory, or fails if it belongs to another provider.
    fn owned_dir(&self, id: &SandboxId) -> Result<PathBuf, Error> {
        let dir = self.dir(id);
        match owner::provider_of(&dir).map_err(status_unknown)? {
            Some(owner) if owner != self.provider.name() => {
                let message = format!(
                    "sandbox {id} belongs to provider {owner}, not to {}",
                    self.provider.name()
                );
                Err(Error::sandbox(Reason::StatusUnknown, message))
            }
            Some(_) | None => Ok(dir),
        }
    }

    /// Counts a failure of `work`. A success exports the series as 0, so that `rate` sees the first failure.
    fn count_errors<'a, T: 'a>(
        &'a self,
        operation: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Error>> {
        Box::pin(work.inspect(move |result| {
            let has_failed = matches!(result, Err(Error::Sandbox { .. } | Error::Broken(_)));
            let provider = self.provider.name().to_owned();
            metrics::counter!(PROVIDER_ERRORS, "provider" => provider, "operation" => operation)
                .increment(u64::from(has_failed));
        }))
    }

    fn read_plan(&self, id: &SandboxId) -> Result<Option<Plan>, Error> {
        read_if_intact(&self.dir(id), files::PLAN)
    }

    /// Builds the provider-independent part of the plan.
    fn plan(&self, spec: &Spec) -> Plan {
        let mut spec = spec.clone();
        spec.limits.tasks_max =
            spec.limits.tasks_max.or(Some(self.settings.tasks_max).filter(|tasks| *tasks > 0));
        spec.env.push((SANDBOX_ID_VARIABLE.to_owned(), spec.id.to_string()));
        let layout = &self.settings.cgroups;
        let name = spec.id.to_string();
        let cgroups = match &spec.workload {
            Workload::Container(container) if container.security.privileged => {
                layout.plan_delegated(&name, &spec.limits)
            }
            Workload::Container(_) | Workload::Process => layout.plan(&name, &spec.limits),
        };
        Plan {
            format: FORMAT,
            spec,
            cgroups,
            log: self.settings.log,
            user: None,
            file_group: None,
            root: None,
            provider: None,
            image: None,
            shim: None,
            restore: None,
        }
    }

    async fn prepare_sandbox(&self, spec: &Spec, resources: &Resources) -> Result<(), Error> {
        let dir = self.owned_dir(&spec.id)?;
        // The plan of an import has no root file system yet, which access to its files needs.
        let is_import = is_imported(&dir);
        if is_import || files::read::<Plan>(&dir, files::PLAN).map_err(create_failed)?.is_none() {
            self.warn_of_unenforced_limits(spec);
            let has_pod_dir = dir.parent().is_some_and(Path::exists);
            if spec.id.attempt > 1 && !has_pod_dir {
                orphans::kill_in_other_roots(&self.settings.root, &spec.id.uid).await?;
            }
            owner::create(&dir, self.provider.name()).map_err(create_failed)?;
            let mut plan = self.provider.prepare(self.plan(spec), &dir, resources).await?;
            if plan.restore.is_some() {
                self.settings.cgroups.mount_memory_cgroup(&mut plan.cgroups);
            }
            plan.provider = Some(self.provider.name().to_owned());
            plan.image = resources
                .image
                .as_ref()
                .and_then(|image| image_ref(spec, image.digest.to_string()));
            if is_import {
                plan.cgroups.clear();
                // Without a plan, the next agent would remove the files.
                return files::write(&dir, files::PLAN, &plan).map_err(create_failed);
            }
            files::write_without_sync(&dir, files::PLAN, &plan).map_err(create_failed)?;
        }
        retained_files::inherit_files(&*self.provider, spec, &dir).map_err(create_failed)
    }

    fn warn_of_unenforced_limits(&self, spec: &Spec) {
        let missing = self.settings.cgroups.missing(&spec.limits);
        if !missing.is_empty() {
            let names: Vec<&str> = missing.iter().map(|controller| controller.as_str()).collect();
            let reason = self.settings.cgroups.setup_error().map(tracing::field::display);
            tracing::warn!(sandbox = %spec.id, controllers = names.join(","), reason, "limits are not enforced: fix the cause and restart the agent");
        }
    }

    async fn start_new(&self, id: &SandboxId, values: &Values) -> Result<Running, Error> {
        let dir = self.dir(id);
        let started_at = self.settings.clock.monotonic();
        self.settings.launcher.launch(&dir, values).await.map_err(|error| match error {
            LaunchError::Failed(_) => Error::sandbox(Reason::StartFailed, error.to_string()),
            LaunchError::Gone(_) => Error::Broken(error.to_string()),
        })?;
        let running = self.await_start(id, &dir).await?;
        retained_files::unmark(&dir);
        super::inodes::compare(&dir, || self.checkpoint_processes(id)).await;
        hibernation::remove_restored(&dir);
        let elapsed = self.settings.clock.monotonic().saturating_sub(started_at);
        self.start_latency_us
            .store(u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
        Ok(running)
    }

    async fn stop_sandbox(&self, id: &SandboxId, grace: Duration) -> Result<(), Error> {
        let stop = Box::pin(async {
            self.resume_for_stop(id, grace).await;
            self.request_stop(id, grace).await
        });
        // The stop of a sandbox that has exited only confirms that.
        if self.read_exit(id).is_ok_and(|exit| exit.is_some()) {
            return stop.await;
        }
        stop_limit::STOP_LIMIT.run(id, stop).await
    }

    async fn request_stop(&self, id: &SandboxId, grace: Duration) -> Result<(), Error> {
        if !matches!(self.sandbox_status(id).await?, Status::Running(_)) {
            return Ok(());
        }
        failpoints::reach("sandbox.stopping");
        let request = async {
            let mut connection = Connection::open(&self.dir(id)).await?;
            let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
            connection.send(&Request::Stop { grace_ms }).await?;
            while connection.next().await?.is_some() {}
            io::Result::Ok(())
        };
        match tokio::time::timeout(grace.saturating_add(KILL_TIMEOUT), request).await {
            Ok(Ok(())) => {}
            // The sandbox exited after the status check above; the check below confirms that.
            Ok(Err(error)) => {
                tracing::debug!(sandbox = %id, %error, "the monitor disconnected during the stop request")
            }
            Err(_) => {
                return Err(Error::sandbox(
                    Reason::StopFailed,
                    "processes of the sandbox survive SIGKILL",
                ));
            }
        }
        failpoints::reach("sandbox.stopped");
        match self.status_of_monitor(id).await? {
            Status::Running(_) => {
                Err(Error::sandbox(Reason::StopFailed, "the sandbox is still running"))
            }
            Status::Ended(_) => self.provider.ensure_absent(id, &self.dir(id)).await,
            Status::Absent | Status::Prepared => Ok(()),
        }
    }

    async fn capture_sandbox(
        &self,
        id: &SandboxId,
        capture_target: &mut Capture,
        contents: Contents,
    ) -> Result<(), Error> {
        let dir = self.owned_dir(id)?;
        let plan =
            self.read_plan(id)?.ok_or_else(|| status_unknown(io::ErrorKind::NotFound.into()))?;
        if !matches!(self.provider.suspension(), super::Suspension::Freezer) {
            let _lock = self.suspensions.lock(id).await;
            return self.provider.capture(&plan, &dir, capture_target).await;
        }
        let frozen = self.freeze(id).await?;
        if contents == Contents::WithMemory {
            let (freezer, _) = self.freezer(id).filter(|_| frozen.is_some()).ok_or_else(|| {
                let message = "only a running or suspended container has memory to save: start or resume the pod";
                Error::sandbox(Reason::CheckpointFailed, message)
            })?;
            let thaws = !self.is_marked_suspended(id);
            let files = super::inodes::find(self.checkpoint_processes(id)).await;
            capture_target.inodes_in_use = boss_sandbox::inodes::describe(&files);
            let bytes = super::checkpoint_size(self, std::slice::from_ref(id)).await;
            let _reserved = capture_target.reserve(bytes).await?;
            self.provider.capture_memory(&dir, freezer, thaws, capture_target).await?;
        }
        self.provider.capture(&plan, &dir, capture_target).await
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), Error> {
        let failed = |error: io::Error| Error::sandbox(Reason::RemoveFailed, error.to_string());
        let dir = self.dir(id);
        if matches!(self.sandbox_status(id).await?, Status::Running(_)) {
            return Err(Error::sandbox(
                Reason::RemoveFailed,
                format!("sandbox {id} is still running"),
            ));
        }
        self.remove_freezer(id);
        if let Some(plan) = read_if_intact::<Plan>(&dir, files::PLAN)? {
            for group in &plan.cgroups {
                sweep::remove_group(group).await.map_err(failed)?;
            }
        }
        if let Some(usage_dir) = &self.settings.usage_dir {
            keep_reading(&dir, id, usage_dir, &*self.settings.clock);
        }
        self.provider.remove(id, &dir).await?;
        // A writable layer can have millions of files.
        match tokio::fs::remove_dir_all(&dir).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        self.settings.ended_logs.forget(id);
        // The pod's directory is removed with its last sandbox.
        if let Some(pod_dir) = dir.parent() {
            let _ = fs::remove_dir(pod_dir);
        }
        Ok(())
    }
}

impl Runtime for Monitored {
    fn probe(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(self.probe_provider())
    }

    fn is_trial_due(&self) -> bool {
        self.provider.is_trial_due()
    }

    fn prepare<'a>(
        &'a self,
        spec: &'a Spec,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("create", self.prepare_sandbox(spec, resources))
    }

    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>> {
        self.count_errors("start", async move {
            match self.sandbox_status(id).await? {
                Status::Prepared => self.start_new(id, values).await,
                Status::Running(running) => Ok(running),
                Status::Ended(exit) => match self.start_result_from_exit(id, exit) {
                    Ok(_) => Err(Error::sandbox(
                        Reason::StartFailed,
                        format!("sandbox {id} has already exited"),
                    )),
                    Err(error) => Err(error),
                },
                Status::Absent => Err(Error::sandbox(
                    Reason::StartFailed,
                    format!("sandbox {id} was not prepared"),
                )),
            }
        })
    }

    fn wait<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Exit, Error>> {
        Box::pin(self.wait_for_exit(id))
    }

    fn stop<'a>(&'a self, id: &'a SandboxId, grace: Duration) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("stop", self.stop_sandbox(id, grace))
    }

    fn set_suspended<'a>(
        &'a self,
        id: &'a SandboxId,
        is_suspended: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        if is_suspended {
            self.count_errors("suspend", self.suspend_sandbox(id))
        } else {
            self.count_errors("resume", self.resume_sandbox(id))
        }
    }

    fn capture<'a>(
        &'a self,
        id: &'a SandboxId,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("snapshot", self.capture_sandbox(id, capture_target, Contents::Default))
    }

    fn capture_with_memory<'a>(
        &'a self,
        id: &'a SandboxId,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors(
            "snapshot",
            self.capture_sandbox(id, capture_target, Contents::WithMemory),
        )
    }

    fn hibernate<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("hibernate", self.hibernate_sandbox(id))
    }

    fn hibernate_pod<'a>(&'a self, ids: &'a [SandboxId]) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("hibernate", self.hibernate_sandboxes(ids))
    }

    fn restore_pod<'a>(
        &'a self,
        sandboxes: &'a [(SandboxId, Values)],
    ) -> BoxFuture<'a, Vec<Result<Running, Error>>> {
        Box::pin(self.restore_sandboxes(sandboxes))
    }

    fn resize<'a>(&'a self, id: &'a SandboxId, size: Size) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("resize", self.resize_sandbox(id, size))
    }

    fn pause<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Paused, Error>> {
        Box::pin(async {
            let is_running = matches!(self.sandbox_status(id).await?, Status::Running(_));
            let frozen = if is_running && self.freezer(id).is_some() {
                self.freeze(id).await?
            } else {
                None
            };
            Ok(Box::new(frozen) as Paused)
        })
    }

    fn export(&self, id: &SandboxId) -> Result<Vec<(String, PathBuf)>, Error> {
        self.export_sandbox(id)
    }

    fn processes(&self, id: &SandboxId) -> Vec<u32> {
        let plan = self.read_plan(id).ok().flatten();
        let group = plan.and_then(|plan| plan.cgroups.into_iter().next());
        group.map(|group| boss_sandbox::cgroup::members(&group.dir)).unwrap_or_default()
    }

    fn checkpoint_processes(&self, id: &SandboxId) -> Vec<u32> {
        let uses_criu = matches!(self.provider.suspension(), super::Suspension::Freezer);
        if uses_criu { self.processes(id) } else { Vec::new() }
    }

    fn checkpoint_bytes(&self, id: &SandboxId) -> u64 {
        let groups = self.read_plan(id).ok().flatten().map(|plan| plan.cgroups).unwrap_or_default();
        checkpoint_size::estimate(&groups, &self.settings.root)
    }

    fn import<'a>(&'a self, spec: &'a Spec, from: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.import_sandbox(spec, from))
    }

    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        self.count_errors("remove", self.remove_sandbox(id))
    }

    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(self.sandbox_status(id))
    }

    fn guest(&self, id: &SandboxId) -> Arc<dyn Guest> {
        self.provider.guest(&self.dir(id))
    }
}

fn image_ref(spec: &Spec, digest: String) -> Option<ImageRef> {
    match &spec.workload {
        Workload::Container(container) => Some(ImageRef { name: container.image.clone(), digest }),
        Workload::Process => None,
    }
}

/// Reads a file, treating one that was corrupted by a power failure as missing.
fn read_if_intact<T: serde::de::DeserializeOwned>(
    dir: &Path,
    name: &str,
) -> Result<Option<T>, Error> {
    match files::read(dir, name) {
        Err(error) if files::is_corrupt(&error) => {
            tracing::warn!(dir = %dir.display(), name, %error, "ignoring a corrupt file");
            Ok(None)
        }
        other => other.map_err(status_unknown),
    }
}

fn status_unknown(error: io::Error) -> Error {
    Error::sandbox(Reason::StatusUnknown, format!("cannot read the sandbox's state: {error}"))
}

fn create_failed(error: io::Error) -> Error {
    Error::sandbox(Reason::CreateFailed, format!("cannot create the sandbox's directory: {error}"))
}

/// Moves the final reading out of a sandbox's directory, before that is removed. A failure does not
/// prevent the removal, which may be needed to free the disk.
pub fn keep_reading(dir: &Path, id: &SandboxId, removed_dir: &Path, clock: &dyn Clock) {
    // The suffix is needed because the IDs of temporary sandboxes are reused.
    let target = removed_dir.join(format!("{id}.{}", clock.random_u64()));
    let moved = boss_base::files::create_private_directory(removed_dir)
        .and_then(|()| std::fs::rename(dir.join(boss_sandbox::meter::FILE), target));
    if let Err(error) = moved
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(sandbox = %id, %error, "cannot keep the sandbox's final usage");
    }
}
