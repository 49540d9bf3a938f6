//! Providers whose sandboxes are programs under monitors of their own: their folders, their starts, their ends, and what a new
//! agent finds of them. What differs between classes stands in [`Kind`].

mod ended_logs;
mod kept;
mod lost;
mod strays;
mod sweep;
mod trial;

use std::{
    fs,
    io::{self, Read},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{clock::Clock, failpoints};
use boss_proto::{
    ids::Uid,
    intent::{Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, User, Values, Workload,
    cgroup::{self, Layout, Room},
    control::{self, Connection, Report, Request},
    files::{self, Ended, Exit, ExitKind, FORMAT, LogBounds, Plan, Running, State},
    launcher::{LaunchError, Launcher},
    spec::SANDBOX_ID_VARIABLE,
};
use futures_util::future::BoxFuture;

use crate::runtime::{
    Error, Fetch, Reached, Runtime, Status,
    guest::{Guest, NamespaceGuest},
};
pub use ended_logs::EndedLogs;
pub(super) use kept::predecessor;

/// A monitor answers from memory; one that takes longer hangs.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// After the grace period the monitor kills until nothing is left; this long it is waited for before the stop counts
/// as failed, to be tried again.
const KILL_MAX: Duration = Duration::from_secs(20);
/// As with Kubernetes.
const MESSAGE_BYTES_MAX: u64 = 4_096;

/// What a provider is made from.
#[derive(Clone)]
pub struct Settings {
    /// Folder of all its sandboxes.
    pub root: PathBuf,
    /// Starts its monitors.
    pub launcher: Arc<Launcher>,
    /// The `boss-node` program, which copies files into sandboxes and out of them.
    pub helper: PathBuf,
    /// Where limits can be set.
    pub cgroups: Layout,
    /// Bounds of each sandbox's log.
    pub log: LogBounds,
    /// Tasks of one sandbox that names no limit; 0 means no limit.
    pub tasks_max: u64,
    /// What the logs of all sandboxes that have ended may take together, whichever provider ran them.
    pub ended_logs: EndedLogs,
    /// Sandboxes at once; 0 means no bound.
    pub concurrency_max: u32,
    /// As whom sandboxes run; none for the agent's own user.
    pub user: Option<User>,
    /// Time.
    pub clock: Arc<dyn Clock>,
}

/// What differs between classes of sandboxes that monitors run.
pub trait Kind: Send + Sync + 'static {
    /// The class.
    const CLASS: SandboxClass;

    /// Whether the sandbox in this folder is of the class.
    fn owns(dir: &Path) -> bool;

    /// Makes what else the sandbox needs in its folder, and says so in its plan.
    fn complete<'a>(&'a self, plan: Plan, dir: &'a Path) -> BoxFuture<'a, Result<Plan, Error>>;

    /// A program that ends with 0, to find out whether any can run.
    fn trial(&self, id: SandboxId) -> Spec;

    /// What the files take that the sandbox in `dir` has made; `None` when they cannot be told from others.
    fn disk_usage(&self, plan: &Plan, dir: &Path) -> Option<u64>;

    /// The directory with all that the sandbox in `dir` has written, if the class has one.
    fn writable_layer(_dir: &Path) -> Option<PathBuf> {
        None
    }

    /// What the class offers here, if it works.
    fn offer(&self) -> v1::Provider;

    /// What is being fetched for a sandbox, or was.
    fn fetch(&self, _id: &SandboxId) -> Option<Fetch> {
        None
    }

    /// The digest of its image, if it has one.
    fn image_id(&self, _id: &SandboxId) -> Option<String> {
        None
    }

    /// When the sandbox had what it needs.
    fn reached(&self, _id: &SandboxId) -> Reached {
        Reached::default()
    }

    /// Whether a sandbox that is kept still has what the next one takes over.
    fn has_files(_dir: &Path) -> bool {
        true
    }

    /// The sandbox's plan is written. What it takes over of an earlier one, which is kept, moves now; may be repeated.
    fn ready(&self, _dir: &Path, _earlier: Option<&Path>) -> io::Result<()> {
        Ok(())
    }

    /// The sandbox's folder is about to be removed.
    fn removing(&self, _dir: &Path) {}

    /// Nothing of the sandbox is left; it may have been the last one of its pod.
    fn removed(&self, _id: &SandboxId, _is_last: bool) {}

    /// Nothing of the pod runs any more.
    fn settle(&self, _pod: &Uid) {}

    /// The address of a pod that has a network of its own.
    fn address(&self, _pod: &Uid) -> Option<IpAddr> {
        None
    }

    /// Nobody is to count on the pod any more: it is about to stop.
    fn leave<'a>(&'a self, _pod: &'a Uid) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Finds out what it can offer here beside running programs.
    fn look_around(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A provider.
pub struct Monitored<K> {
    kind: K,
    settings: Settings,
    /// Of the latest start, in microseconds; 0 before the first.
    start_latency_us: AtomicU32,
}

impl<K: Kind> Monitored<K> {
    /// A provider that keeps its sandboxes in `settings.root`, which it may share with others.
    #[must_use]
    pub fn with(kind: K, settings: Settings) -> Self {
        Self { kind, settings, start_latency_us: AtomicU32::new(0) }
    }

    pub(super) fn kind(&self) -> &K {
        &self.kind
    }

    /// What the monitor of a sandbox was told.
    pub(super) fn plan_of(&self, id: &SandboxId) -> Result<Option<Plan>, Error> {
        read_if_whole(&self.dir(id), files::PLAN)
    }

    /// The folder of a sandbox, whether it exists or not.
    #[must_use]
    pub fn dir(&self, id: &SandboxId) -> PathBuf {
        self.settings.root.join(id.relative_dir())
    }

    /// What of this machine its sandboxes can have together.
    #[must_use]
    pub fn room(&self) -> Room {
        self.settings.cgroups.room()
    }

    fn plan(&self, spec: &Spec) -> Plan {
        let mut spec = spec.clone();
        spec.limits.tasks_max =
            spec.limits.tasks_max.or(Some(self.settings.tasks_max).filter(|tasks| *tasks > 0));
        spec.env.push((SANDBOX_ID_VARIABLE.to_owned(), spec.id.to_string()));
        let (layout, name) = (&self.settings.cgroups, spec.id.to_string());
        let cgroups = match &spec.workload {
            Workload::Container(container) if container.security.privileged => {
                layout.plan_delegated(&name, &spec.limits)
            }
            _ => layout.plan(&name, &spec.limits),
        };
        let log = self.settings.log;
        let user = self.settings.user;
        Plan { format: FORMAT, spec, cgroups, log, user, file_group: None, root: None }
    }

    async fn prepare_now(&self, spec: &Spec) -> Result<(), Error> {
        let failed = |error: io::Error| {
            Error::sandbox(
                Reason::CreateFailed,
                format!("cannot make the sandbox's folder: {error}"),
            )
        };
        let dir = self.dir(&spec.id);
        if files::read::<Plan>(&dir, files::PLAN).map_err(failed)?.is_some() {
            return kept::take_over(&self.kind, &dir).map_err(failed);
        }
        let missing = self.settings.cgroups.missing(&spec.limits);
        if !missing.is_empty() {
            let names: Vec<&str> = missing.iter().map(|controller| controller.as_str()).collect();
            let reason = self.settings.cgroups.obstacle().map(tracing::field::display);
            tracing::warn!(sandbox = %spec.id, controllers = names.join(","), reason, "limits are not enforced: see to the reason and start the agent again");
        }
        let is_known = dir.parent().is_some_and(Path::exists);
        if spec.id.attempt > 1 && !is_known {
            self.end_elsewhere(&spec.id.uid).await?;
        }
        boss_base::files::create_private_directory(&dir).map_err(failed)?;
        let plan = self.kind.complete(self.plan(spec), &dir).await?;
        files::write_for_this_boot(&dir, files::PLAN, &plan).map_err(failed)?;
        kept::take_over(&self.kind, &dir).map_err(failed)
    }

    async fn start_new(&self, id: &SandboxId, values: &Values) -> Result<Running, Error> {
        let dir = self.dir(id);
        let began = self.settings.clock.monotonic();
        self.settings.launcher.launch(&dir, values).await.map_err(|error| match error {
            LaunchError::Failed(_) => Error::sandbox(Reason::StartFailed, error.to_string()),
            LaunchError::Gone(_) => Error::Broken(error.to_string()),
        })?;
        let running = self.first_news(id, &dir).await?;
        kept::forget(&dir);
        let took = self.settings.clock.monotonic().saturating_sub(began);
        self.start_latency_us
            .store(u32::try_from(took.as_micros()).unwrap_or(u32::MAX), Ordering::Relaxed);
        Ok(running)
    }

    /// What became of a start.
    async fn first_news(&self, id: &SandboxId, dir: &Path) -> Result<Running, Error> {
        let news = match Connection::open(dir).await {
            Ok(mut connection) => standing(&mut connection).await.map_err(unknown)?,
            Err(error) if control::means_no_monitor(&error) => None,
            Err(error) => return Err(unknown(error)),
        };
        match news {
            Some(Report::Running(greeting)) => Ok(greeting.running),
            Some(Report::Ended(exit)) => self.started_and_ended(id, exit),
            _ => match self.read_exit(id)? {
                Some(exit) => self.started_and_ended(id, exit),
                None => Err(Error::sandbox(
                    Reason::StartFailed,
                    "the sandbox's monitor ended without a word",
                )),
            },
        }
    }

    /// It was so quick that it is over already: still a start that worked, unless it was none.
    fn started_and_ended(&self, id: &SandboxId, exit: Exit) -> Result<Running, Error> {
        if let ExitKind::NotStarted { reason, message } = exit.how {
            return Err(Error::Sandbox {
                reason: reason.parse().unwrap_or(Reason::StartFailed),
                message,
            });
        }
        let state: Option<State> = files::read(&self.dir(id), files::STATE).map_err(unknown)?;
        let unnamed = Running { pid: 0, start_ticks: 0, started_at_us: exit.started_at_us };
        Ok(state.map_or(unnamed, |state| state.running))
    }

    fn read_exit(&self, id: &SandboxId) -> Result<Option<Exit>, Error> {
        match files::read::<Ended>(&self.dir(id), files::EXIT) {
            Ok(ended) => Ok(ended.map(|ended| ended.exit)),
            // It is written when nothing is left, so that much is sure.
            Err(error) if files::is_damaged(&error) => {
                let how = ExitKind::Lost { message: format!("the exit file is damaged: {error}") };
                Ok(Some(Exit::new(how, 0, 0)))
            }
            Err(error) => Err(unknown(error)),
        }
    }

    async fn status_now(&self, id: &SandboxId) -> Result<Status, Error> {
        let dir = self.dir(id);
        if !dir.join(files::PLAN).exists() {
            return Ok(Status::Absent);
        }
        if let Some(exit) = self.read_exit(id)? {
            return Ok(Status::Ended(exit));
        }
        match Connection::open(&dir).await {
            Ok(mut connection) => match standing(&mut connection).await.map_err(unknown)? {
                Some(Report::Running(greeting)) => return Ok(Status::Running(greeting.running)),
                Some(Report::Ended(exit)) => return Ok(Status::Ended(exit)),
                _ => {}
            },
            Err(error) if control::means_no_monitor(&error) => {}
            Err(error) => return Err(unknown(error)),
        }
        // No monitor: it ended while we looked, or was never started, or lost its monitor.
        match self.read_exit(id)? {
            Some(exit) => Ok(Status::Ended(exit)),
            None if dir.join(files::SOCKET).exists() => self.bury_lost(id).await.map(Status::Ended),
            None => Ok(Status::Prepared),
        }
    }

    async fn wait_now(&self, id: &SandboxId) -> Result<Exit, Error> {
        loop {
            match Connection::open(&self.dir(id)).await {
                // Until the monitor is gone: then the exit file is final.
                Ok(mut connection) => while connection.next().await.map_err(unknown)?.is_some() {},
                Err(error) if control::means_no_monitor(&error) => {}
                Err(error) => return Err(unknown(error)),
            }
            match self.status_now(id).await? {
                Status::Ended(exit) => {
                    self.bound_ended_logs(id, &exit);
                    return Ok(exit);
                }
                Status::Running(_) => {}
                Status::Absent | Status::Prepared => {
                    return Err(Error::sandbox(
                        Reason::StatusUnknown,
                        format!("sandbox {id} does not run"),
                    ));
                }
            }
        }
    }

    async fn stop_now(&self, id: &SandboxId, grace: Duration) -> Result<(), Error> {
        if !matches!(self.status_now(id).await?, Status::Running(_)) {
            return Ok(());
        }
        failpoints::reach("sandbox.stopping");
        let asked = async {
            let mut connection = Connection::open(&self.dir(id)).await?;
            let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
            connection.send(&Request::Stop { grace_ms }).await?;
            while connection.next().await?.is_some() {}
            io::Result::Ok(())
        };
        match tokio::time::timeout(grace.saturating_add(KILL_MAX), asked).await {
            Ok(Ok(())) => {}
            // It ended between the two looks; the next one tells.
            Ok(Err(error)) => {
                tracing::debug!(sandbox = %id, %error, "the monitor went away while it was asked to stop")
            }
            Err(_) => {
                return Err(Error::sandbox(
                    Reason::StopFailed,
                    "processes of the sandbox survive SIGKILL",
                ));
            }
        }
        failpoints::reach("sandbox.stopped");
        match self.status_now(id).await? {
            Status::Running(_) => Err(Error::sandbox(Reason::StopFailed, "the sandbox still runs")),
            _ => Ok(()),
        }
    }

    async fn remove_now(&self, id: &SandboxId) -> Result<(), Error> {
        let failed = |error: io::Error| Error::sandbox(Reason::RemoveFailed, error.to_string());
        let dir = self.dir(id);
        if matches!(self.status_now(id).await?, Status::Running(_)) {
            return Err(Error::sandbox(Reason::RemoveFailed, format!("sandbox {id} still runs")));
        }
        if let Some(plan) = read_if_whole::<Plan>(&dir, files::PLAN)? {
            for group in &plan.cgroups {
                cgroup::remove(group).map_err(failed)?;
            }
        }
        self.kind.removing(&dir);
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        self.settings.ended_logs.forget(id);
        // The pod's folder goes with its last attempt.
        let is_last =
            dir.parent().is_none_or(|parent| fs::remove_dir(parent).is_ok() || !parent.exists());
        self.kind.removed(id, is_last);
        Ok(())
    }

    fn list_now(&self) -> io::Result<Vec<SandboxId>> {
        self.list_of(folders(&self.settings.root)?)
    }

    /// The sandboxes of the class that these pods have.
    fn list_of(&self, pods: Vec<String>) -> io::Result<Vec<SandboxId>> {
        let mut found = Vec::new();
        for pod in pods {
            for attempt in folders(&self.settings.root.join(&pod))? {
                if let Ok(attempt) = attempt.parse() {
                    let id = SandboxId { uid: pod.clone(), attempt };
                    if K::owns(&self.dir(&id)) {
                        found.push(id);
                    }
                }
            }
        }
        found.sort();
        Ok(found)
    }
}

impl<K: Kind> Runtime for Monitored<K> {
    fn name(&self) -> &'static str {
        K::CLASS.as_str()
    }

    fn class(&self) -> SandboxClass {
        K::CLASS
    }

    fn probe(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(self.probe_now())
    }

    fn prepare<'a>(&'a self, spec: &'a Spec) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.prepare_now(spec))
    }

    fn fetch(&self, id: &SandboxId) -> Option<Fetch> {
        self.kind.fetch(id)
    }

    fn image_id(&self, id: &SandboxId) -> Option<String> {
        self.kind.image_id(id)
    }

    fn reached(&self, id: &SandboxId) -> Reached {
        self.kind.reached(id)
    }

    fn start<'a>(
        &'a self,
        id: &'a SandboxId,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<Running, Error>> {
        Box::pin(async move {
            match self.status_now(id).await? {
                Status::Prepared => self.start_new(id, values).await,
                Status::Running(running) => Ok(running),
                Status::Ended(exit) => match self.started_and_ended(id, exit) {
                    Ok(_) => {
                        Err(Error::sandbox(Reason::StartFailed, format!("sandbox {id} is over")))
                    }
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
        Box::pin(self.wait_now(id))
    }

    fn stop<'a>(&'a self, id: &'a SandboxId, grace: Duration) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // Who has no time to end its work has none for this either.
            if !grace.is_zero() {
                self.kind.leave(&id.pod_uid()).await;
            }
            self.stop_now(id, grace).await
        })
    }

    fn keep<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let dir = self.dir(id);
            let is_over = self.read_exit(id)?.is_some();
            // Writing everything out may take long.
            let kept = tokio::task::spawn_blocking(move || kept::mark(&dir, is_over)).await;
            kept.map_err(io::Error::other).and_then(|kept| kept).map_err(unknown)
        })
    }

    fn is_kept(&self, id: &SandboxId) -> bool {
        kept::is_marked(&self.dir(id))
    }

    fn settle(&self, pod: &Uid) {
        self.kind.settle(pod);
    }

    fn address(&self, pod: &Uid) -> Option<IpAddr> {
        self.kind.address(pod)
    }

    fn remove<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.remove_now(id))
    }

    fn status<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(self.status_now(id))
    }

    fn connect<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { Connection::open(&self.dir(id)).await })
    }

    fn guest(&self, id: &SandboxId) -> Arc<dyn Guest> {
        Arc::new(NamespaceGuest::new(self.dir(id), self.settings.helper.clone()))
    }

    fn exit(&self, id: &SandboxId) -> Option<Exit> {
        self.read_exit(id).ok()?
    }

    fn termination_message(&self, id: &SandboxId) -> Option<String> {
        read_start(&self.dir(id).join(files::TERMINATION_MESSAGE)).ok()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<SandboxId>, Error>> {
        Box::pin(async { self.list_now().map_err(unknown) })
    }

    fn executions<'a>(&'a self, pod: &'a Uid) -> BoxFuture<'a, Result<Vec<SandboxId>, Error>> {
        Box::pin(async { self.list_of(vec![pod.to_string()]).map_err(unknown) })
    }

    fn log_dir(&self, id: &SandboxId) -> Option<PathBuf> {
        Some(self.dir(id))
    }

    fn disk_usage(&self, id: &SandboxId) -> Option<u64> {
        let plan = self.plan_of(id).ok().flatten()?;
        let has_ended = self.read_exit(id).is_ok_and(|exit| exit.is_some());
        if has_ended { None } else { self.kind.disk_usage(&plan, &self.dir(id)) }
    }

    fn ended_layer(&self, id: &SandboxId) -> Option<PathBuf> {
        let has_ended = self.read_exit(id).is_ok_and(|exit| exit.is_some());
        K::writable_layer(&self.dir(id)).filter(|_| has_ended && !self.is_kept(id))
    }

    fn spec<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<Option<Spec>, Error>> {
        Box::pin(async move { Ok(self.plan_of(id)?.map(|plan| plan.spec)) })
    }
}

/// A file that a power cut has damaged is as good as none.
fn read_if_whole<T: serde::de::DeserializeOwned>(
    dir: &Path,
    name: &str,
) -> Result<Option<T>, Error> {
    match files::read(dir, name) {
        Err(error) if files::is_damaged(&error) => {
            tracing::warn!(dir = %dir.display(), name, %error, "a damaged file is passed over");
            Ok(None)
        }
        other => other.map_err(unknown),
    }
}

/// As much of a file as people are shown; what is no text in it is replaced.
fn read_start(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// What the monitor says once it is past the start; `None` when it is gone.
async fn standing(connection: &mut Connection) -> io::Result<Option<Report>> {
    let answer = async {
        loop {
            match connection.next().await? {
                Some(Report::Starting | Report::LogGrew) => {}
                other => return Ok(other),
            }
        }
    };
    match tokio::time::timeout(ANSWER_MAX, answer).await {
        Ok(answer) => answer,
        Err(_) => {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the sandbox's monitor does not answer"))
        }
    }
}

fn unknown(error: io::Error) -> Error {
    Error::sandbox(Reason::StatusUnknown, format!("cannot read the sandbox's state: {error}"))
}

fn folders(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Ok(entries) => {
            Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
        }
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}
