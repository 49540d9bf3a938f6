//! Waits for a pod to start, become ready, exit, or satisfy a predicate.

use std::time::Duration;

use boss_proto::{ids::Revision, kind::Kind, lifetime::sandbox_uid, snapshots::is_restoring, v1};

use super::{
    AttachOptions, Error, Event, NotStarted, NotStartedReason, Progress, Sandbox, into_pod,
    stage::{self, Stage},
    version_of,
};
use crate::{
    Query, Watch,
    watch::{EventKind, Item},
};

impl Sandbox {
    /// Calls `check` with the given pod, and then with each later version of it, until `check`
    /// returns a value. After a restore, it continues with the new pod.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the pod is deleted first.
    pub async fn watch_until<T>(
        &self,
        known: &v1::Pod,
        check: impl FnMut(&v1::Pod) -> Option<T>,
    ) -> Result<T, Error> {
        self.continue_watch(&mut None, known, check).await
    }

    /// Like `watch_until`, with the watch that has delivered `known`, if there is one.
    pub(super) async fn continue_watch<T>(
        &self,
        watch: &mut Option<Box<Watch>>,
        known: &v1::Pod,
        mut check: impl FnMut(&v1::Pod) -> Option<T>,
    ) -> Result<T, Error> {
        if let Some(value) = check(known) {
            return Ok(value);
        }
        let query = Query::all(Kind::Pod).in_namespace(&*self.key.namespace).named(&*self.key.name);
        let open = || Box::new(self.client.watch_after(query, Revision(version_of(known))));
        let watch = watch.get_or_insert_with(open);
        loop {
            let object = match watch.next().await? {
                Item::Restarted { mut objects, .. } => objects.pop().ok_or_else(Error::deleted)?,
                Item::Event { kind: EventKind::Deleted, object, .. } => {
                    if is_restoring(&into_pod(object)?) {
                        continue;
                    }
                    return Err(Error::deleted());
                }
                Item::Event { object, .. } => object,
                Item::Bookmark(_) => continue,
                Item::Interrupted(error) => {
                    self.report_progress(Progress::Interrupted(&error));
                    continue;
                }
            };
            let pod = into_pod(object)?;
            if sandbox_uid(&pod) != sandbox_uid(known) {
                return Err(Error::deleted());
            }
            if let Some(value) = check(&pod) {
                return Ok(value);
            }
        }
    }

    /// Waits until all containers are running and pass their readiness probes, and returns the pod
    /// at that time.
    ///
    /// # Errors
    /// [`Error::NotStarted`] as soon as that cannot happen without intervention; the pod is not
    /// deleted, and its node may keep trying. [`Error::TimedOut`] after `timeout`, which for
    /// a queued pod counts from its [admission](Sandbox::wait_admitted).
    pub async fn wait_ready(&self, timeout: Duration) -> Result<v1::Pod, Error> {
        Box::pin(async move {
            if self.origin().is_some_and(|pod| boss_proto::queue::request(pod).is_some()) {
                self.wait_admitted().await?;
            }
            let ready =
                async { self.wait_for_stage(&self.pod().await?, Stage::for_readiness).await };
            with_timeout(timeout, Box::pin(ready), |waited| {
                format!("it is not ready after {waited}")
            })
            .await
        })
        .await
    }

    /// Waits, without a time limit, until the main command has started. It may have exited since.
    ///
    /// # Errors
    /// [`Error::NotStarted`] as for [`Sandbox::wait_ready`].
    pub async fn wait_started(&self) -> Result<v1::Pod, Error> {
        Box::pin(async move {
            match &self.origin {
                Some(origin) => self.wait_for_stage(origin, Stage::for_start).await,
                None => self.wait_for_stage(&self.pod().await?, Stage::for_start).await,
            }
        })
        .await
    }

    /// Waits, without a time limit, until the container exits, and returns its exit code: 128 plus the number of a signal, 127 if
    /// there is no such command, 126 if it cannot be executed.
    pub async fn wait_exit(&self) -> Result<u8, Error> {
        Box::pin(async move { self.wait_exit_after(&self.pod().await?).await }).await
    }

    /// Like `wait_exit`, but waits for the container instance in the given pod's status, which may
    /// already have exited.
    pub async fn wait_exit_after(&self, known: &v1::Pod) -> Result<u8, Error> {
        let name = &self.container;
        let restarts = stage::container(known, name).map_or(0, |status| status.restart_count);
        match self.watch_until(known, |pod| stage::exit_code(pod, name, restarts)).await? {
            Ok(code) => Ok(code),
            Err(reason) => self.fetch_exit_code().await.ok_or(Error::NoExitCode(reason)),
        }
    }

    /// Waits until `stage_of` reports that the pod has reached the stage or never will.
    pub(super) async fn wait_for_stage(
        &self,
        initial: &v1::Pod,
        stage_of: impl Fn(&v1::Pod) -> Stage,
    ) -> Result<v1::Pod, Error> {
        let mut last_reported = String::new();
        let watch = &mut None;
        let initial = self.wait_in_queue(watch, initial.clone()).await.map(Box::new)?;
        let reached = self.continue_watch(watch, &initial, |pod| match stage_of(pod) {
            Stage::Reached => Some(Ok(pod.clone())),
            Stage::Unreachable(error) => Some(Err(error)),
            Stage::Waiting(reason) => {
                if !reason.is_empty() && reason != last_reported {
                    self.report_progress(Progress::Waiting(&reason));
                    last_reported = reason;
                }
                None
            }
        });
        match reached.await? {
            Ok(pod) => Ok(pod),
            Err(error @ NotStarted { reason: NotStartedReason::Failed, exit_code: None, .. }) => {
                Err(Error::NotStarted(NotStarted {
                    exit_code: self.fetch_exit_code().await,
                    ..error
                }))
            }
            Err(error) => Err(Error::NotStarted(error)),
        }
    }

    /// Fetches the exit code from the node, which alone knows whether a command that never ran is
    /// missing or not executable.
    async fn fetch_exit_code(&self) -> Option<u8> {
        let mut process = self.attach(AttachOptions::default()).await.ok()?;
        if process.attach_info().await.ok()?.is_some() {
            return None;
        }
        match process.next().await.ok()? {
            Event::Exited(status) => status.code(),
            Event::Stdout(_) | Event::Stderr(_) => None,
        }
    }
}

/// Runs `work` with a timeout. `problem` builds the error message from the formatted timeout.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, Error>>,
    problem: impl FnOnce(humantime::FormattedDuration) -> String,
) -> Result<T, Error> {
    let result = tokio::time::timeout(timeout, Box::pin(work)).await;
    result.map_err(|_elapsed| Error::TimedOut(problem(humantime::format_duration(timeout))))?
}
