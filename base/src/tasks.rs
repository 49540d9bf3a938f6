//! Supervised, named tasks. Stopping a group waits for all of its tasks, and every panic or
//! unexpected exit is reported.

mod blocking;

use std::{
    any::Any,
    borrow::Cow,
    collections::BTreeMap,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Wake, Waker},
    thread::Thread,
    time::Duration,
};

pub use blocking::{BlockingTask, hand_off_if, spawn_blocking};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{runtime::Handle, sync::watch, task::AbortHandle};
use tokio_util::sync::CancellationToken;

use self::blocking::AnyOutput;

/// The reaction to a task that exits before it was asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnExit {
    /// The task is essential, so [`Tasks::failed`] resolves.
    StopProcess,
    /// The task may exit. A panic is logged.
    Log,
}

/// Where blocking work runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    /// On dedicated threads.
    Threads,
    /// On the calling thread. Simulations use one thread, so that their order is deterministic.
    Inline,
}

/// The failure of an essential task, after which the process must exit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// An essential task returned.
    #[error("task {task} ended unexpectedly")]
    Ended {
        /// The task's name.
        task: String,
    },
    /// An essential task panicked.
    #[error("task {task} panicked: {message}")]
    Panicked {
        /// The task's name.
        task: String,
        /// The panic message.
        message: String,
    },
}

/// The blocking work panicked; its message is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("blocking work panicked or the process is shutting down")]
pub struct BlockingFailed;

/// A group of supervised tasks. Clones refer to the same group. [`Tasks::group`] creates a nested
/// one.
#[derive(Clone)]
pub struct Tasks {
    token: CancellationToken,
    /// This group's task list, followed by those of its ancestors.
    lists: Vec<Arc<TaskList>>,
    failure: watch::Sender<Option<Failure>>,
    blocking: Blocking,
}

/// The running tasks of a group. A change of the count wakes callers that wait for the group to
/// stop.
#[derive(Default)]
struct TaskList {
    running: Mutex<Running>,
    count: watch::Sender<usize>,
}

#[derive(Default)]
struct Running {
    next: u64,
    names: BTreeMap<u64, Cow<'static, str>>,
}

impl Tasks {
    /// Creates the root group of a process.
    #[must_use]
    pub fn new() -> Self {
        Self::with_blocking(Blocking::Threads)
    }

    /// Creates the root group of a simulated process. Everything runs on the runtime's thread,
    /// including blocking work.
    #[must_use]
    pub fn on_one_thread() -> Self {
        Self::with_blocking(Blocking::Inline)
    }

    fn with_blocking(blocking: Blocking) -> Self {
        let token = CancellationToken::new();
        let failure = watch::Sender::new(None);
        Self { token, lists: vec![Arc::default()], failure, blocking }
    }

    /// Creates a nested group. It can be stopped on its own, it stops with this group, and its
    /// failures propagate to this group.
    #[must_use]
    pub fn group(&self) -> Self {
        let mut lists = vec![Arc::default()];
        lists.extend(self.lists.iter().cloned());
        Self {
            token: self.token.child_token(),
            lists,
            failure: self.failure.clone(),
            blocking: self.blocking,
        }
    }

    /// Where blocking work runs.
    #[must_use]
    pub fn blocking(&self) -> Blocking {
        self.blocking
    }

    /// A token that is cancelled when this group stops. Long-running work selects on it.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Asks all tasks to stop, without waiting.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Runs `future` under `name`.
    pub fn spawn(
        &self,
        name: impl Into<Cow<'static, str>>,
        on_exit: OnExit,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        let guard = TaskGuard::begin(self, name.into(), on_exit, &self.lists);
        spawn_with(guard, Box::pin(future))
    }

    /// Like [`Tasks::spawn`], but stopping the group does not wait for the task.
    pub(crate) fn spawn_detached(
        &self,
        name: &'static str,
        on_exit: OnExit,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        spawn_with(TaskGuard::begin(self, name.into(), on_exit, &[]), Box::pin(future))
    }

    /// Runs `work`, which may block for as long as the process lives, on a thread of its own.
    pub fn spawn_thread(
        &self,
        name: impl Into<Cow<'static, str>>,
        on_exit: OnExit,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        self.spawn_boxed_thread(name.into(), on_exit, Box::new(work))
    }

    /// Not generic, for the same reason as `spawn_with`.
    fn spawn_boxed_thread(
        &self,
        name: Cow<'static, str>,
        on_exit: OnExit,
        work: Box<dyn FnOnce() + Send>,
    ) -> io::Result<()> {
        let guard = TaskGuard::begin(self, name.clone(), on_exit, &self.lists);
        std::thread::Builder::new().name(name.into_owned()).spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            guard.end(result);
        })?;
        Ok(())
    }

    /// Runs the future `work` on a dedicated thread, so that it may block indefinitely. With
    /// `Blocking::Inline`, it runs as an ordinary task.
    pub fn spawn_on_thread(
        &self,
        name: impl Into<Cow<'static, str>>,
        on_exit: OnExit,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        if self.blocking == Blocking::Inline {
            self.spawn(name, on_exit, work);
            return Ok(());
        }
        // Enter the runtime for its timers. Work without timers needs no runtime.
        let runtime = Handle::try_current().ok();
        self.spawn_thread(name, on_exit, move || {
            let _entered = runtime.as_ref().map(Handle::enter);
            block_on(Box::pin(work));
        })
    }

    /// Runs `work` on the runtime's blocking pool and returns its result.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        name: impl Into<Cow<'static, str>>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingFailed> {
        let output = self.run_erased(name.into(), Box::new(move || Box::new(work()))).await?;
        Ok(*output.downcast().expect("the work returns this type"))
    }

    /// Not generic, for the same reason as `spawn_with`.
    fn run_erased(
        &self,
        name: Cow<'static, str>,
        work: Box<dyn FnOnce() -> AnyOutput + Send>,
    ) -> BoxFuture<'static, Result<AnyOutput, BlockingFailed>> {
        let guard = TaskGuard::begin(self, name, OnExit::Log, &self.lists);
        let run = move || {
            let (value, result) = match catch_unwind(AssertUnwindSafe(work)) {
                Ok(value) => (Ok(value), Ok(())),
                Err(panic) => (Err(BlockingFailed), Err(panic)),
            };
            guard.end(result);
            value
        };
        if self.blocking == Blocking::Inline {
            return Box::pin(std::future::ready(run()));
        }
        Box::pin(spawn_blocking(run).map(|joined| joined.unwrap_or(Err(BlockingFailed))))
    }

    /// Resolves when an [`OnExit::StopProcess`] task exits unexpectedly or panics.
    pub async fn failed(&self) -> Failure {
        let mut failure = self.failure.subscribe();
        match failure.wait_for(Option::is_some).await.map(|failure| failure.clone()) {
            Ok(Some(failure)) => failure,
            // Unreachable: `wait_for` returns only `Some`, and `self` keeps the sender alive.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Asks all tasks to stop and waits up to `deadline`. On timeout, returns the names of those
    /// still running.
    pub async fn stop(&self, deadline: Duration) -> Result<(), Vec<String>> {
        self.cancel();
        let mut count = self.own_list().count.subscribe();
        let all_ended = count.wait_for(|running| *running == 0);
        let ended = tokio::time::timeout(deadline, all_ended).await.is_ok();
        if ended { Ok(()) } else { Err(self.running()) }
    }

    /// The names of the running tasks.
    #[must_use]
    pub fn running(&self) -> Vec<String> {
        self.own_list().lock().names.values().map(ToString::to_string).collect()
    }

    fn own_list(&self) -> &TaskList {
        &self.lists[0]
    }
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

/// Not generic, because tokio's task machinery would be compiled again for each type of future.
#[expect(clippy::disallowed_methods, reason = "this is the one place that spawns tasks")]
fn spawn_with(guard: TaskGuard, future: BoxFuture<'static, ()>) -> AbortHandle {
    tokio::spawn(async move {
        let result = AssertUnwindSafe(future).catch_unwind().await;
        guard.end(result);
    })
    .abort_handle()
}

/// Runs a future on this thread, parking it while the future is pending.
fn block_on(mut future: BoxFuture<'_, ()>) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    while future.as_mut().poll(&mut context) == Poll::Pending {
        // Returns immediately if a wake-up arrived in the meantime.
        std::thread::park();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl TaskList {
    fn lock(&self) -> std::sync::MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(self: &Arc<Self>, name: Cow<'static, str>) -> Entry {
        let mut running = self.lock();
        let number = running.next;
        running.next += 1;
        running.names.insert(number, name);
        self.count.send_replace(running.names.len());
        Entry { list: Arc::clone(self), number }
    }
}

/// An entry in a task list. It is removed on drop, which also covers aborted tasks.
struct Entry {
    list: Arc<TaskList>,
    number: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut running = self.list.lock();
        running.names.remove(&self.number);
        self.list.count.send_replace(running.names.len());
    }
}

/// Tracks one task from its start to its exit.
struct TaskGuard {
    name: Cow<'static, str>,
    on_exit: OnExit,
    token: CancellationToken,
    failure: watch::Sender<Option<Failure>>,
    entries: Vec<Entry>,
}

impl TaskGuard {
    fn begin(
        tasks: &Tasks,
        name: Cow<'static, str>,
        on_exit: OnExit,
        lists: &[Arc<TaskList>],
    ) -> Self {
        let entries = lists.iter().map(|list| list.add(name.clone())).collect();
        Self { name, on_exit, token: tasks.token(), failure: tasks.failure.clone(), entries }
    }

    fn end(self, result: Result<(), Box<dyn Any + Send>>) {
        if let Some(failure) = self.classify_exit(result) {
            tracing::error!(task = %self.name, %failure, "task failed");
            if self.on_exit == OnExit::StopProcess {
                // Keep the first failure, which is the cause of any later ones.
                self.failure.send_if_modified(|first| {
                    let is_first = first.is_none();
                    first.get_or_insert(failure);
                    is_first
                });
            }
        }
        // Report the failure before waking callers that wait for the group to stop.
        drop(self.entries);
    }

    fn classify_exit(&self, result: Result<(), Box<dyn Any + Send>>) -> Option<Failure> {
        let task = self.name.to_string();
        match result {
            Err(panic) => Some(Failure::Panicked { task, message: panic_message(&*panic) }),
            Ok(()) if self.on_exit == OnExit::StopProcess && !self.token.is_cancelled() => {
                Some(Failure::Ended { task })
            }
            Ok(()) => None,
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
        .to_owned()
}

#[cfg(test)]
mod tests;
