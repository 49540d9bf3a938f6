//! Stops, starts, extends and removes a pod. Every write has the pod's uid as a precondition.

use std::time::{Duration, SystemTime};

use boss_proto::{
    annotations,
    bind_mounts::{AWAITS_COPY, awaits_copy},
    intent::{PodPhase, RunState},
    lifetime::{self, Suspension, sandbox_uid},
    limits::GRACE_PERIOD_SECONDS_MAX,
    pod_restart, v1,
};
use serde_json::{Value, json};

use super::{
    Error, NotStartedReason, Sandbox, into_pod,
    lifetime::extended_expiry,
    queue::check_admitted,
    stage::{Stage, has_failed_to_start, is_stopped},
    uid_of, version_of,
    wait::with_timeout,
};
use crate::{DeleteOptions, Detail, PatchOptions, WriteOptions};

/// How long to wait beyond the grace period, after which a container is killed. A node that needs
/// longer is unhealthy.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a restart. The image is already present, but init containers run again.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of retries on conflicts with status updates and other writers.
const CONFLICTS_MAX: usize = 16;

/// Options for starting a pod again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// Whether the caller is about to [attach](Sandbox::attach), in which case the node buffers all
    /// output for it.
    pub awaits_attach: bool,
}

/// Options for stopping a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StopOptions {
    /// Overrides the pod's time between the stop signal and SIGKILL.
    pub grace_seconds: Option<u32>,
    /// Overrides the containers' stop signals. Agents of 0.3.0 ignore it.
    pub signal: Option<u32>,
}

impl Sandbox {
    /// Stops the containers and waits until they have stopped. The pod keeps its node and its
    /// files. A pod that has exited counts as stopped. `grace_seconds` overrides the pod's time
    /// between SIGTERM and SIGKILL.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// use boss_client::sandbox::StartOptions;
    ///
    /// sandbox.write_file("/state", b"42").await?;
    /// sandbox.stop(None).await?;
    /// sandbox.start(StartOptions::default()).await?;
    /// assert_eq!(sandbox.read_file("/state", 16).await?, b"42");
    /// # Ok(()) }
    /// ```
    pub async fn stop(&self, grace_seconds: Option<u32>) -> Result<(), Error> {
        self.stop_with(StopOptions { grace_seconds, signal: None }).await
    }

    /// Like [`Sandbox::stop`], with a choice of the signal.
    pub async fn stop_with(&self, options: StopOptions) -> Result<(), Error> {
        let StopOptions { grace_seconds, signal } = options;
        if let Some(number) = signal.filter(|number| !matches!(number, 1..=31 | 34..=64)) {
            return Err(Error::invalid(format!("{number} is not a valid signal")));
        }
        Box::pin(async move {
            let has_stopped = |pod: &v1::Pod| is_stopped(pod) || PodPhase::of(pod).is_terminal();
            let pod = self.pod().await?;
            if has_stopped(&pod) && !awaits_copy(&pod) {
                return Ok(());
            }
            check_admitted(&pod)?;
            if grace_seconds.is_some_and(|grace| grace > GRACE_PERIOD_SECONDS_MAX) {
                let reason =
                    format!("the grace period is limited to {GRACE_PERIOD_SECONDS_MAX} seconds");
                return Err(Error::invalid(reason));
            }
            let patch = run_state_patch(RunState::Stopped, options, StartOptions::default());
            let stopping = self.patch(&pod, &patch).await?;
            let stopped = self.watch_until(&stopping, |pod| has_stopped(pod).then_some(()));
            let timeout = grace_period(&pod, grace_seconds) + KILL_TIMEOUT;
            ok_if_deleted(
                with_timeout(timeout, stopped, |waited| {
                    format!("it is still running after {waited}")
                })
                .await,
            )
        })
        .await
    }

    /// Starts a pod that is stopped or has exited, and waits until its command has started. Returns whether it had to be started.
    pub async fn start(&self, options: StartOptions) -> Result<bool, Error> {
        let pod = Box::new(self.pod().await?);
        if awaits_copy(&pod) {
            let reason =
                "its bind mounts are not copied yet: run the `bossctl serve` that has created it";
            return Err(Error::NotRestartable(reason.to_owned()));
        }
        self.start_pod(pod, options).await
    }

    /// Like [`Sandbox::start`], for the process that has just copied the pod's synchronized bind mounts.
    pub async fn start_after_copy(&self, options: StartOptions) -> Result<bool, Error> {
        self.start_pod(Box::new(self.pod().await?), options).await
    }

    async fn start_pod(&self, pod: Box<v1::Pod>, options: StartOptions) -> Result<bool, Error> {
        Box::pin(async move {
            let has_exited = PodPhase::of(&pod).is_terminal();
            if has_exited {
                self.prepare_restart(&pod).await?;
            } else if pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Running)) {
                check_admitted(&pod)?;
            }
            let admitted = Box::pin(self.resume_in_turn((*pod).clone())).await?;
            let starting = self
                .patch(
                    &admitted,
                    &run_state_patch(RunState::Running, StopOptions::default(), options),
                )
                .await?;
            if has_exited && PodPhase::of(&starting).is_terminal() {
                let reason = "it has exited, and not all servers are new enough to restart it";
                return Err(Error::NotRestartable(reason.to_owned()));
            }
            let started = self.wait_for_stage(&starting, |pod| match Stage::for_start(pod) {
                _ if is_stopped(pod) => Stage::Waiting(String::new()),
                _ if lifetime::suspension(pod) == Some(Suspension::Requested) => {
                    Stage::Waiting(String::new())
                }
                // The container status still shows the exit of the previous run.
                Stage::Reached if has_exited && has_failed_to_start(pod) => {
                    Stage::unreachable(NotStartedReason::Failed, pod)
                }
                stage => stage,
            });
            let timeout_message =
                |waited| format!("it is not running after {waited}; its node keeps retrying");
            with_timeout(START_TIMEOUT, started, timeout_message).await?;
            // The node may not have reported on a pod that was created as stopped.
            let was_stopped = pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Stopped));
            Ok(has_exited || was_stopped || is_stopped(&pod))
        })
        .await
    }

    /// The servers restart an exited pod when its run state changes from Stopped to Running.
    async fn prepare_restart(&self, pod: &v1::Pod) -> Result<(), Error> {
        if let Some(v1::OwnerReference { kind, name, .. }) = pod_restart::workload(pod) {
            let reason = format!("it has exited, and pods of {kind} {name} cannot be restarted");
            return Err(Error::NotRestartable(reason));
        }
        // With the precondition, this cannot stop a run that another caller has begun meanwhile.
        let patch = json!({ "spec": { "runState": RunState::Stopped.as_str() } });
        self.write(pod, &patch, Some(version_of(pod))).await?;
        Ok(())
    }

    /// Extends the pod's life to at least `remaining` from now, by this machine's clock. Returns
    /// when the pod will expire, or `None` if it has no limit. Updates its expiry time and its
    /// `activeDeadlineSeconds`, and never shortens either.
    ///
    /// # Errors
    /// [`Error::NotRunning`] if the pod is being deleted, or has terminated and has no expiry. The
    /// cluster rejects the extension unless the deadline was created as extendable, as
    /// [`Sandbox::create`] does.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// use std::time::Duration;
    ///
    /// match sandbox.extend(Duration::from_secs(30 * 60)).await? {
    ///     Some(end) => println!("the pod ends at {end:?}"),
    ///     None => println!("the pod has no time limit"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn extend(&self, remaining: Duration) -> Result<Option<SystemTime>, Error> {
        let mut conflicts = 0;
        loop {
            let pod = self.pod().await?;
            check_admitted(&pod)?;
            let now = Duration::from_millis(self.client.clock().unix_millis());
            let expiry = extended_expiry(&pod, now, remaining);
            let has_ended = PodPhase::of(&pod).is_terminal();
            let is_deleted =
                pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some());
            if is_deleted || (has_ended && expiry.is_none()) {
                let ended = crate::Error::Precondition(Detail::new("it has ended"));
                return Err(Error::NotRunning(ended));
            }
            let mut spec = serde_json::Map::new();
            let mut ends = Vec::new();
            if let Some((at_ms, is_later)) = expiry {
                ends.push(Duration::from_millis(at_ms));
                let later = json!({ "expiresAt": lifetime::timestamp(at_ms) });
                spec.extend(is_later.then(|| ("expiry".to_owned(), later)));
            }
            if let Some(Deadline { starts_at: from, seconds }) =
                Deadline::from_pod(&pod, now).filter(|_| !has_ended)
            {
                let needed = now.saturating_add(remaining).saturating_sub(from);
                let needed = needed.as_secs().saturating_add(u64::from(needed.subsec_nanos() > 0));
                let desired = u32::try_from(needed).unwrap_or(u32::MAX).max(seconds);
                ends.push(from + Duration::from_secs(desired.into()));
                spec.extend(
                    (desired > seconds)
                        .then(|| ("activeDeadlineSeconds".to_owned(), json!(desired))),
                );
            }
            let end =
                ends.into_iter().min().and_then(|end| SystemTime::UNIX_EPOCH.checked_add(end));
            if spec.is_empty() {
                return Ok(end);
            }
            // With the precondition, this cannot undo a longer extension by another caller.
            match self.write(&pod, &json!({ "spec": spec }), Some(version_of(&pod))).await {
                Err(crate::Error::Conflict { .. }) if conflicts < CONFLICTS_MAX => conflicts += 1,
                written => return Ok(written.map(|_| end)?),
            }
        }
    }

    /// Deletes the pod and its files, and waits until it no longer exists. An already deleted pod
    /// is not an error. `grace_seconds` is as for [`Sandbox::stop`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// // Kills its processes at once. `None` allows the pod's own grace period.
    /// sandbox.remove(Some(0)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn remove(&self, grace_seconds: Option<u32>) -> Result<(), Error> {
        let Some(pod) = self.delete(grace_seconds).await? else { return Ok(()) };
        let is_running = PodPhase::of(&pod) == PodPhase::Running;
        let timeout = KILL_TIMEOUT
            + if is_running { grace_period(&pod, grace_seconds) } else { Duration::ZERO };
        let deletion = self.watch_until(&pod, |_| None);
        ok_if_deleted(
            with_timeout(timeout, deletion, |waited| format!("it still exists after {waited}"))
                .await,
        )
    }

    /// Like `remove`, without waiting. Returns the pod if it still exists.
    pub async fn delete(&self, grace_seconds: Option<u32>) -> Result<Option<v1::Pod>, Error> {
        let delete = |uid| async move {
            let options = DeleteOptions {
                uid,
                grace_period_seconds: grace_seconds,
                ..DeleteOptions::default()
            };
            self.client.delete(&self.key, &options).await
        };
        match self.write_to_pod(delete).await {
            Ok(deleted) if deleted.gone => Ok(None),
            Ok(deleted) => into_pod(deleted.object).map(Some),
            Err(Error::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Patches the pod with this uid, or its successor, at any resource version.
    pub(super) async fn patch(&self, pod: &v1::Pod, patch: &Value) -> Result<v1::Pod, Error> {
        let mut successor = None;
        loop {
            let known = successor.as_ref().unwrap_or(pod);
            match self.write(known, patch, None).await {
                Err(crate::Error::Conflict { .. }) => {}
                written => return into_pod(written?),
            }
            // A move gives the sandbox a new pod at any time.
            let current = self.pod().await.ok().filter(|current| {
                sandbox_uid(current) == sandbox_uid(pod) && uid_of(current) != uid_of(known)
            });
            successor = Some(current.ok_or_else(Error::deleted)?);
        }
    }

    async fn write(
        &self,
        pod: &v1::Pod,
        patch: &Value,
        resource_version: Option<u64>,
    ) -> Result<v1::Object, crate::Error> {
        let uid = Some(uid_of(pod).to_owned());
        let options = PatchOptions {
            preconditions: Some(v1::Preconditions { resource_version, uid }),
            write: WriteOptions { dry_run: false, field_manager: self.field_manager.clone() },
            ..PatchOptions::default()
        };
        self.client.patch(&self.key, patch, &options).await
    }
}

/// A pod's `activeDeadlineSeconds`.
struct Deadline {
    /// The Unix time from which the deadline counts, truncated to whole seconds as on the node.
    starts_at: Duration,
    seconds: u32,
}

impl Deadline {
    fn from_pod(pod: &v1::Pod, now: Duration) -> Option<Self> {
        let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
        let scheduled = pod.status.as_ref().and_then(|status| status.scheduled_at.as_ref());
        let starts_at = scheduled.and_then(|at| u64::try_from(at.seconds).ok());
        Some(Self { starts_at: Duration::from_secs(starts_at.unwrap_or(now.as_secs())), seconds })
    }
}

fn run_state_patch(state: RunState, stop: StopOptions, start: StartOptions) -> Value {
    // A null value removes the annotation of an earlier request.
    let awaits_attach = start.awaits_attach.then_some("true");
    json!({
        "metadata": { "annotations": {
            annotations::GRACE: stop.grace_seconds.map(|grace| grace.to_string()),
            annotations::STOP_SIGNAL: stop.signal.map(|number| number.to_string()),
            annotations::AWAITS_ATTACH: awaits_attach,
            AWAITS_COPY: null,
        } },
        "spec": { "runState": state.as_str() },
    })
}

pub(super) fn grace_period(pod: &v1::Pod, requested: Option<u32>) -> Duration {
    let from_spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    Duration::from_secs(requested.or(from_spec).unwrap_or(GRACE_PERIOD_SECONDS_MAX).into())
}

/// Treats the pod's deletion as a successful end of a wait.
pub(super) fn ok_if_deleted(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::NotFound(_)) => Ok(()),
        waited => waited,
    }
}
