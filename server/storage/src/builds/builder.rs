//! Runs one build: its attempts, its progress, and the write that finishes it.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    builds::{Phase, STEP_TIMEOUT_SECONDS_DEFAULT, StepPhase},
    ids::Uid,
    key::Key,
    kind::Kind,
    lifetime,
    object::Resource,
    v1::{self, BuildStatus, BuildStepStatus},
};
use boss_raft_state::{Outcome, Record, Rejection};
use boss_server_controller::Write;
use futures_util::FutureExt;
use tokio::sync::watch;

use super::{
    engine::Engine,
    failure::Failure,
    is_unfinished,
    secrets::{self, Secrets},
};

/// How often a build starts over after a transient failure. Finished steps come from the cache.
const RETRIES_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Progress within this time is written at once. A fully cached build writes only its result.
const PROGRESS_DELAY: Duration = Duration::from_millis(200);
/// Limits the rate at which the progress of a large Build fills the Raft log.
const PROGRESS_BYTES_PER_MS: u64 = 50;

/// A running build.
pub(super) struct Builder {
    pub(super) engine: Arc<Engine>,
    pub(super) key: Key,
    pub(super) uid: String,
    pub(super) spec: v1::BuildSpec,
    /// The pod spec of the template.
    pub(super) pod: v1::PodSpec,
    pub(super) secrets: Secrets,
    pub(super) steps: watch::Sender<Vec<BuildStepStatus>>,
}

impl Builder {
    pub(super) fn new(engine: Arc<Engine>, record: &Record) -> Self {
        let build = v1::Build::from_object(&record.object).cloned().unwrap_or_default();
        let spec = build.spec.unwrap_or_default();
        let pod = spec.template.as_ref().and_then(|template| template.spec.clone());
        let pod = pod.unwrap_or_default();
        Self {
            secrets: secrets::find(&engine, record, &pod),
            engine,
            key: record.key.clone(),
            uid: record.metadata().uid.clone(),
            spec,
            pod,
            steps: watch::Sender::new(build.status.unwrap_or_default().steps),
        }
    }

    /// Runs until the Build has its final status.
    pub(super) async fn run(self) {
        let mut retries = 0;
        let failure = loop {
            match self.attempt().boxed().await {
                Ok(()) => return,
                Err(failure) if failure.is_transient && retries < RETRIES_MAX => {
                    tracing::info!(build = %self.key, error = %failure.message, "retrying a build");
                }
                Err(failure) => break failure,
            }
            let _ =
                tokio::time::timeout(self.step_timeout(), self.remove_lost_entries().boxed()).await;
            tokio::time::sleep(RETRY_DELAY * retries).await;
            retries += 1;
        };
        let mut status = self.failed_status(failure);
        while let Err(error) = self.finish(&status, None).boxed().await {
            tracing::warn!(build = %self.key, error = %error.message, "cannot finish a build");
            // The steps may be what makes the object too large.
            status.steps.clear();
            tokio::time::sleep(RETRY_DELAY * RETRIES_MAX).await;
        }
    }

    async fn attempt(&self) -> Result<(), Failure> {
        let build = async {
            let plan = self.plan().boxed().await?;
            let files = self.run_stages(&plan).boxed().await?;
            let image = self.with_timeout(self.save_image(&plan, &files).boxed()).await;
            if self.spec.source.is_some() {
                self.discard_entry(&files).boxed().await?;
            }
            image.map(|image| (image, plan.pulled))
        };
        let (image, pulled) = tokio::select! {
            never = self.report_progress().boxed() => match never {},
            image = build => image?,
        };
        let snapshot = v1::PodSnapshot::from_object(&image.object);
        let content = snapshot.and_then(|snapshot| snapshot.status.as_ref()?.content.as_ref());
        let status = BuildStatus {
            snapshot_name: image.key.name.clone(),
            digest: content.map(|content| content.digest.clone()).unwrap_or_default(),
            pulled,
            ..self.status(Phase::Succeeded)
        };
        self.finish(&status, Some(&image.key)).boxed().await
    }

    async fn report_progress(&self) -> std::convert::Infallible {
        let mut changes = self.steps.subscribe();
        loop {
            let bytes = self.engine.get(&self.key).map_or(0, |build| build.encoded().len() as u64);
            let delay = Duration::from_millis(bytes / PROGRESS_BYTES_PER_MS);
            tokio::time::sleep(PROGRESS_DELAY.max(delay)).await;
            changes.mark_unchanged();
            let writes = Vec::from_iter(self.status_write(self.status(Phase::Running)));
            if self.engine.store(writes).await.is_ok() {
                let _ = changes.changed().await;
            }
        }
    }

    /// Writes the final status and the tags, and deletes the temporary Secrets, in one transaction.
    async fn finish(&self, status: &BuildStatus, image: Option<&Key>) -> Result<(), Failure> {
        while let Some(write) = self.status_write(status.clone()) {
            let mut writes = vec![write];
            if let Some(image) = image {
                writes.extend(self.tag_writes(image).await?);
            }
            writes.extend(secrets::deletions(&self.engine.view(), &self.key));
            let outcomes = self.engine.write(vec![Write::transaction(writes.into_iter())]).await?;
            match outcomes.first() {
                Some(Outcome::Txn { .. }) => break,
                Some(Outcome::Rejected(Rejection::InTxn { rejection, .. }))
                    if matches!(
                        **rejection,
                        Rejection::Conflict { .. } | Rejection::AlreadyExists { .. }
                    ) => {}
                other => return Err(Failure::rejected(other)),
            }
        }
        Ok(())
    }

    fn status(&self, phase: Phase) -> BuildStatus {
        let now = lifetime::timestamp(self.engine.now_ms());
        BuildStatus {
            phase: phase.to_string(),
            steps: self.steps.borrow().clone(),
            completion_time: (phase != Phase::Running).then_some(now),
            ..BuildStatus::default()
        }
    }

    fn failed_status(&self, failure: Failure) -> BuildStatus {
        let Failure { reason, message, mut line, debug_image, exit_code, cause, .. } = failure;
        let mut status = self.status(Phase::Failed);
        if self.engine.stores_causes() {
            (status.exit_code, status.cause) = (exit_code, cause);
        }
        for step in &mut status.steps {
            step.message.clear();
            if step.phase == StepPhase::Running.as_str() {
                step.phase = StepPhase::Canceled.to_string();
            }
            // A retry that cannot begin reports the step that was interrupted.
            if line == 0 && step.phase == StepPhase::Failed.as_str() {
                line = step.line;
            }
        }
        BuildStatus { reason: reason.to_owned(), message, line, debug_image, ..status }
    }

    /// Returns `None` if the Build has finished or was deleted.
    fn status_write(&self, status: BuildStatus) -> Option<Write> {
        let record = self.engine.get(&self.key)?;
        let build = v1::Build::from_object(&record.object)?;
        let build = v1::Build { status: Some(status), ..build.clone() };
        (record.has_uid(&self.uid) && is_unfinished(&record)).then(|| Write::status(&record, build))
    }

    pub(super) fn update_step(&self, index: usize, update: impl FnOnce(&mut BuildStepStatus)) {
        self.steps.send_if_modified(|steps| {
            let before = steps[index].clone();
            update(&mut steps[index]);
            steps[index] != before
        });
    }

    pub(super) fn step_timeout(&self) -> Duration {
        let seconds = self.spec.step_timeout_seconds.unwrap_or(STEP_TIMEOUT_SECONDS_DEFAULT);
        Duration::from_secs(seconds.into())
    }

    pub(super) async fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let limit = self.step_timeout();
        tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
            let message = format!(
                "the step did not finish within {}: make sure that it ends, or raise the step timeout",
                humantime::format_duration(limit)
            );
            Err(Failure::new("DeadlineExceeded", message))
        })
    }

    /// Returns the key of another object in the build's namespace.
    pub(super) fn key_of(&self, kind: Kind, name: &str) -> Key {
        Key::new(kind, &*self.key.namespace, name)
    }

    /// Returns the metadata of a new object in the build's namespace.
    pub(super) fn new_metadata(&self, name: String) -> v1::ObjectMeta {
        let namespace = self.key.namespace.clone();
        v1::ObjectMeta { namespace, name, uid: Uid::random().to_string(), ..Default::default() }
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        self.engine.leases().remove(&self.uid);
    }
}
