//! Suspends, resumes and resets a pod, and changes its expiry, idle policy and recovery policy.

use std::time::Duration;

use boss_proto::{
    hibernation::Availability,
    intent::{PodPhase, RunState, SandboxState},
    lifetime::{self, RESUME_FAILED, SUSPEND_FAILED, Suspension},
    snapshots::is_restoring,
    v1,
};
use serde_json::{Value, json};

use super::{
    Error, Failure, Sandbox,
    lifecycle::{KILL_TIMEOUT, START_TIMEOUT, grace_period, ok_if_deleted},
    queue::check_admitted,
    uid_of,
    wait::with_timeout,
};
use crate::Detail;

impl Sandbox {
    /// Suspends the pod and waits until it is suspended. It keeps its processes and memory, and
    /// only [`Sandbox::resume`] wakes it. If its node cannot suspend it, it keeps running.
    pub async fn suspend(&self) -> Result<(), Error> {
        Box::pin(async move {
            let pod = self.pod().await?;
            check_alive(&pod)?;
            check_admitted(&pod)?;
            let suspending =
                self.patch(&pod, &json!({ "spec": { "runState": "Suspended" } })).await?;
            let is_done = |pod: &v1::Pod| lifetime::suspension(pod) == Some(Suspension::Requested);
            let Some(reason) =
                self.wait_for_transition(&suspending, is_done, SUSPEND_FAILED).await?
            else {
                return Ok(());
            };
            self.patch(&pod, &json!({ "spec": { "runState": "Running" } })).await?;
            Err(precondition_error(format!(
                "its node cannot suspend it, and it keeps running: {reason}"
            )))
        })
        .await
    }

    /// Resumes a suspended pod, or wakes an idle or hibernated one, and waits until it runs. Returns whether it was suspended.
    ///
    /// # Errors
    /// The cluster rejects the request while the pod's CPU request does not fit its node or its
    /// quota, unless the handle [uses the queue](Sandbox::with_queue). The pod then stays suspended.
    pub async fn resume(&self) -> Result<bool, Error> {
        Box::pin(async move {
            let pod = self.pod().await?;
            check_alive(&pod)?;
            let was_paused = boss_proto::hibernation::is_paused(&pod);
            let pod = Box::pin(self.resume_in_turn(pod)).await?;
            if Availability::of(&pod) != Availability::Available {
                return self.wake().await.map(|_| true);
            }
            let is_requested = pod.spec.as_ref().map(RunState::of) == Some(Ok(RunState::Suspended));
            let patch = match (is_requested, is_suspended(&pod)) {
                (true, _) => json!({ "spec": { "runState": "Running" } }),
                (false, true) => {
                    let nonce = super::version_of(&pod).to_string();
                    json!({ "metadata": { "annotations": { lifetime::WAKE: nonce } } })
                }
                (false, false) => return Ok(was_paused),
            };
            let resuming = self.patch(&pod, &patch).await?;
            match self
                .wait_for_transition(&resuming, |pod| !is_suspended(pod), RESUME_FAILED)
                .await?
            {
                None => Ok(true),
                Some(reason) => Err(precondition_error(format!(
                    "its node cannot resume it and will retry: {reason}"
                ))),
            }
        })
        .await
    }

    /// Stops the pod and replaces it with a pod that has the same name and spec and a new uid. Only
    /// files in persistent volumes are kept. Also works on a lost node. Returns the new pod without
    /// waiting for it to start; this handle is no longer valid.
    pub async fn reset(&self) -> Result<Self, Error> {
        Box::pin(async move {
            let pod = self.pod().await?;
            check_admitted(&pod)?;
            let resetting =
                self.patch(&pod, &json!({ "spec": { "recovery": { "reset": true } } })).await?;
            // The restored pod keeps the tokens that a reset must invalidate.
            if is_restoring(&resetting) {
                let message = "it is being restored from a snapshot: reset it afterwards";
                return Err(precondition_error(message.to_owned()));
            }
            let timeout_message =
                |waited| format!("it has not been recreated after {waited}; see its events");
            let deletion =
                self.watch_until(&resetting, |new| (uid_of(new) != uid_of(&pod)).then_some(()));
            ok_if_deleted(
                with_timeout(grace_period(&pod, None) + KILL_TIMEOUT, deletion, timeout_message)
                    .await,
            )?;
            let named = Self::named(&self.client, &self.key.namespace, &self.key.name);
            Ok(self.for_pod(named.pod().await?))
        })
        .await
    }

    /// Replaces the pod's expiry, even with an earlier one. `None` removes it. If it has no
    /// absolute time, `after_seconds` counts from now by this machine's clock.
    pub async fn set_expiry(&self, expiry: Option<v1::Expiry>) -> Result<v1::Pod, Error> {
        let mut spec = v1::PodSpec { expiry, ..v1::PodSpec::default() };
        lifetime::arm(&mut spec, self.client.clock().unix_millis());
        let value = spec.expiry.map(|expiry| {
            json!({ "expiresAt": expiry.expires_at, "afterSeconds": expiry.after_seconds, "action": expiry.action })
        });
        self.patch_spec_field("expiry", value).await
    }

    /// Replaces the pod's idle policy; `None` removes it, which wakes the pod.
    pub async fn set_idle(&self, idle: Option<v1::IdlePolicy>) -> Result<v1::Pod, Error> {
        self.patch_spec_field(
            "idle",
            idle.map(|policy| {
                // Older servers accept the removal of a field that they do not know, but not a value.
                let hibernate_after = Some(policy.hibernate_after_seconds).filter(|seconds| *seconds > 0);
                json!({ "afterSeconds": policy.after_seconds, "cpu": policy.cpu, "hibernateAfterSeconds": hibernate_after })
            }),
        )
        .await
    }

    /// Replaces the pod's recovery policy and its delay.
    pub async fn set_recovery(&self, recovery: v1::Recovery) -> Result<v1::Pod, Error> {
        let value = json!({ "policy": recovery.policy, "afterSeconds": recovery.after_seconds });
        self.patch_spec_field("recovery", Some(value)).await
    }

    async fn patch_spec_field(&self, field: &str, value: Option<Value>) -> Result<v1::Pod, Error> {
        Box::pin(async move {
            self.patch(&self.pod().await?, &json!({ "spec": { field: value } })).await
        })
        .await
    }

    /// Waits until the pod satisfies the predicate. Returns the node's message instead if it
    /// reports the given failure reason.
    async fn wait_for_transition(
        &self,
        initial: &v1::Pod,
        is_done: impl Fn(&v1::Pod) -> bool,
        failure_reason: &str,
    ) -> Result<Option<String>, Error> {
        let outcome = self.watch_until(initial, |pod| {
            let status = pod.status.as_ref().filter(|status| status.reason == failure_reason);
            match (check_alive(pod), status) {
                (Err(error), _) => Some(Err(error)),
                (Ok(()), Some(status)) => Some(Ok(Some(status.message.clone()))),
                (Ok(()), None) => is_done(pod).then_some(Ok(None)),
            }
        });
        let timeout_message = |waited| {
            format!("its node has not completed the operation after {waited}, and keeps trying")
        };
        with_timeout(START_TIMEOUT, outcome, timeout_message).await?
    }
}

/// Returns the expiry time, in Unix milliseconds, that lets the pod live for at least `remaining`
/// from `now`, and whether that is later than its current one.
pub(super) fn extended_expiry(
    pod: &v1::Pod,
    now: Duration,
    remaining: Duration,
) -> Option<(u64, bool)> {
    let current_ms = lifetime::expires_at_ms(pod.spec.as_ref()?)?;
    let remaining = remaining.min(Duration::from_secs(lifetime::EXPIRY_SECONDS_MAX.into()));
    let desired_ms = u64::try_from((now + remaining).as_millis()).ok()?;
    Some((desired_ms.max(current_ms), desired_ms > current_ms))
}

pub(super) fn is_suspended(pod: &v1::Pod) -> bool {
    pod.status
        .as_ref()
        .is_some_and(|status| status.sandbox_state == SandboxState::Suspended.as_str())
}

fn check_alive(pod: &v1::Pod) -> Result<(), Error> {
    if let Some(failure) = Failure::of(pod) {
        return Err(Error::Infrastructure(failure));
    }
    let reason = match pod.spec.as_ref().map(RunState::of) {
        _ if PodPhase::of(pod).is_terminal() => "it has exited",
        Some(Ok(RunState::Stopped)) => "it is stopped",
        _ => return Ok(()),
    };
    let detail = Detail { hint: "start it first".to_owned(), ..Detail::new(reason) };
    Err(Error::NotRunning(crate::Error::Precondition(detail)))
}

fn precondition_error(message: String) -> Error {
    Error::Api(crate::Error::Precondition(Detail::new(message)))
}
