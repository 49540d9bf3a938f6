//! Synchronizes the mounts of one container whenever either side changes, until it has stopped.

use std::{future::pending, sync::Arc, time::Duration};

use boss_client::sandbox::{self, FileWatch, Files};
use boss_proto::{
    annotations::PROVIDER,
    bind_mounts::FILE_EXTENSION,
    v1::{FileEvent, file_event::Type},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};

use super::{
    Bind, Changes, VOLUME_PATH,
    mirror::Mirror,
    remote::{files_of, is_supported},
    trash,
    watcher::Watcher,
};
use crate::{
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
};

/// How often to check what has no events, and to try again after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to collect the events that follow a first one.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// How long the task outlives its last request while the container is not running.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A file in the volume. The event of a write to it follows those of all earlier changes.
const BARRIER: &str = "barrier";
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES_BEFORE_WARNING: u32 = 3;
/// The base is saved less often if it is large: once in this time for each entry.
const SAVE_INTERVAL_PER_ENTRY: Duration = Duration::from_millis(1);
/// A base up to this size is saved before each reply. With an outdated one, the next task takes a
/// change to a file that was just copied for a conflict.
const SMALL_BASE_ENTRIES: usize = 1_000;

/// Asks for a synchronization.
pub(super) struct Request {
    pub(super) changes: Changes,
    pub(super) reply: oneshot::Sender<Result<()>>,
}

struct Task<'a> {
    engine: &'a Engine,
    container: &'a Container,
    files: Files,
    mirrors: Vec<Mirror<'a>>,
    watcher: Arc<Watcher>,
    /// The changes in the volume, while the container runs.
    watch: Option<FileWatch>,
    /// Whether the watch sees writes through the mounts. In a microVM or gVisor, each mount is
    /// another file system.
    has_events: bool,
    /// Whether the last attempt to watch has found no running container.
    is_stopped: bool,
    saved_at: Instant,
    last_problem: Option<String>,
    /// How often it has recurred.
    failures: u32,
}

/// Runs until the container has stopped, or the channel is closed.
pub(super) async fn run(
    engine: &Engine,
    container: &Container,
    binds: Vec<Bind>,
    requests: &mut mpsc::UnboundedReceiver<Request>,
) {
    let mut waiting = Vec::from_iter(requests.recv().await);
    let connect = async || {
        let sandbox = container.scheduled_sandbox(engine).await?;
        let annotations = sandbox.pod().await?.metadata.unwrap_or_default().annotations;
        let provider = annotations.get(PROVIDER).map_or("", String::as_str);
        match files_of(&sandbox).await {
            Ok(files) => Ok((files, provider == "container")),
            Err(sandbox::Error::NotRunning(_))
                if container.status() == Status::Created
                    && !["container", "microvm"].contains(&provider) =>
            {
                Err(Error::unsupported(
                    format_args!("a synchronized bind mount with the provider {provider}"),
                    "use a named volume, or `bossctl serve --class microvm`",
                ))
            }
            Err(error) => Err(error.into()),
        }
    };
    let (files, has_events) = loop {
        match connect().await {
            Ok(connected) => break connected,
            Err(error) => reply(&mut waiting, &Err(error)),
        }
        // A running container is followed again as soon as it can be reached.
        match timeout(POLL_INTERVAL, requests.recv()).await {
            Ok(Some(request)) => waiting.push(request),
            Err(_) if container.status().is_running() => {}
            _ => return,
        }
    };
    let watcher = Arc::new(Watcher::new());
    let mirror = |index| {
        Mirror::new((engine, container), (&binds, index), files.clone(), Arc::clone(&watcher))
    };
    let mirrors = (0..binds.len()).map(mirror).collect();
    let saved_at = Instant::now();
    let task = Task {
        engine,
        container,
        files,
        mirrors,
        watcher,
        watch: None,
        has_events,
        is_stopped: false,
        saved_at,
        last_problem: None,
        failures: 0,
    };
    task.serve(waiting, requests).await;
}

fn reply(waiting: &mut Vec<Request>, result: &Result<()>) {
    for request in waiting.drain(..) {
        let _ = request.reply.send(result.clone());
    }
}

impl Task<'_> {
    async fn serve(
        mut self,
        mut waiting: Vec<Request>,
        requests: &mut mpsc::UnboundedReceiver<Request>,
    ) {
        let (mut requested_at, mut poll_at) = (Instant::now(), Instant::now());
        loop {
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            let is_due = Instant::now() >= poll_at;
            if is_due || !waiting.is_empty() {
                self.catch_up(waiting.iter().map(|request| request.changes).collect()).await;
                poll_at = Instant::now() + POLL_INTERVAL;
            }
            let has_exited = waiting.iter().any(|request| request.changes == Changes::All);
            let result = self.synchronize(has_exited).await;
            if !waiting.is_empty() {
                if self.unsaved_entries().is_some_and(|entries| entries <= SMALL_BASE_ENTRIES) {
                    self.save(true).await;
                }
                reply(&mut waiting, &result);
                requested_at = Instant::now();
            }
            let is_done = self.is_stopped && requested_at.elapsed() >= IDLE_TIMEOUT;
            if is_due {
                self.save(is_done).await;
                trash::prune_if_due(self.engine);
            }
            if is_done && is_due {
                return;
            }
            let watcher = Arc::clone(&self.watcher);
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => waiting.push(request),
                    None => return,
                },
                () = watcher.changed() => self.collect_events().await,
                _ = self.next_event() => self.collect_events().await,
                () = sleep_until(poll_at) => {}
            }
        }
    }

    /// Marks what may have changed without an event, or before these requests.
    async fn catch_up(&mut self, requested: Vec<Changes>) {
        let mut is_unknown = requested.contains(&Changes::All) || !self.watcher.is_complete();
        if self.watch.is_none() {
            let watch = self.files.watch(VOLUME_PATH, true).await;
            let was_stopped = self.is_stopped;
            self.is_stopped =
                matches!(watch, Err(sandbox::Error::NotRunning(_) | sandbox::Error::NotFound(_)));
            is_unknown |= !(was_stopped && self.is_stopped && requested.is_empty());
            self.watch = watch.ok();
        } else if !requested.is_empty() && !is_unknown {
            let passed = timeout(BARRIER_TIMEOUT, Box::pin(self.pass_barrier())).await;
            if passed != Ok(true) {
                (self.watch, is_unknown) = (None, true);
            }
        }
        is_unknown |= !self.has_events && !self.is_stopped;
        for mirror in self.mirrors.iter_mut().filter(|mirror| is_unknown || !mirror.is_watched()) {
            mirror.mark_all_changed();
        }
    }

    /// Returns whether all earlier events have been received.
    async fn pass_barrier(&mut self) -> bool {
        if self.files.write(&format!("{VOLUME_PATH}/{BARRIER}"), "").await.is_err() {
            return false;
        }
        while let Some(event) = self.next_event().await {
            if event.path == BARRIER && event.r#type() == Type::Write {
                return true;
            }
        }
        false
    }

    async fn collect_events(&mut self) {
        let collect = async { while self.next_event().await.is_some() {} };
        let _ = timeout(BATCH_DELAY, collect).await;
    }

    /// Waits for a change in the volume, and marks it. Returns `None` when the watch ends. Cancel-safe.
    async fn next_event(&mut self) -> Option<FileEvent> {
        let Some(watch) = &mut self.watch else { return pending().await };
        let event = watch.next().await.ok();
        if event.is_none() {
            self.watch = None;
        }
        match event.as_ref().filter(|event| event.r#type() != Type::Overflow) {
            Some(event) => {
                let file = event.path.split_once('.').filter(|(_, rest)| *rest == FILE_EXTENSION);
                let (index, path) =
                    event.path.split_once('/').or(file).unwrap_or((&event.path, ""));
                let mirror =
                    index.parse().ok().and_then(|index: usize| self.mirrors.get_mut(index));
                if let Some(mirror) = mirror.filter(|_| path.is_empty() || is_supported(path)) {
                    mirror.mark_event(path, event.r#type());
                }
            }
            None => self.mirrors.iter_mut().for_each(Mirror::mark_all_changed),
        }
        event
    }

    async fn synchronize(&mut self, has_exited: bool) -> Result<()> {
        match self.watcher.take_changes() {
            Some(changes) => {
                changes.into_iter().for_each(|(index, path)| self.mirrors[index].mark_changed(path))
            }
            None => self.mirrors.iter_mut().for_each(Mirror::mark_all_changed),
        }
        let mut result = Ok(());
        for mirror in &mut self.mirrors {
            result = result.and(mirror.synchronize(has_exited).await);
        }
        let problem = result.as_ref().err().map(ToString::to_string);
        // A single failure is common while a container starts, stops or is removed.
        if problem.is_some() && problem == self.last_problem {
            self.failures += 1;
        } else {
            (self.last_problem, self.failures) = (problem.clone(), 0);
        }
        if let Some(problem) = problem.as_ref().filter(|_| self.failures == FAILURES_BEFORE_WARNING)
        {
            self.engine.warn_about(self.container, format_args!("{problem}; retrying"));
        }
        result
    }

    fn unsaved_entries(&self) -> Option<usize> {
        self.mirrors.iter().filter_map(Mirror::unsaved_entries).max()
    }

    async fn save(&mut self, is_urgent: bool) {
        let Some(entries) = self.unsaved_entries() else { return };
        let interval =
            SAVE_INTERVAL_PER_ENTRY.saturating_mul(u32::try_from(entries).unwrap_or(u32::MAX));
        if is_urgent || self.saved_at.elapsed() >= interval {
            for mirror in &mut self.mirrors {
                // An older base only makes the next task compare more files.
                let _ = mirror.save().await;
            }
            self.saved_at = Instant::now();
        }
    }
}
