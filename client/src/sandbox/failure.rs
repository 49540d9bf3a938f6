//! Distinguishes an infrastructure failure of a sandbox from the exit of its program.

use std::time::Duration;

use boss_proto::{
    ids::Revision,
    intent::PodPhase,
    kind::Kind,
    lifetime::{self, InfrastructureFailure},
    snapshots::is_restoring,
    v1,
};

use super::{Error, Sandbox, into_pod, stage, uid_of, version_of};
use crate::{
    Detail, Query,
    watch::{EventKind, Item},
};

/// How long to wait for the pod's status to explain a failed operation.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// An infrastructure failure: the reason why a sandbox has terminated or is unreachable, other than
/// its program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct Failure {
    /// The machine-readable reason.
    pub reason: InfrastructureFailure,
    /// The human-readable message, which may come from the cluster.
    pub message: String,
}

impl Failure {
    /// Returns the failure in a pod's status, if any.
    #[must_use]
    pub fn of(pod: &v1::Pod) -> Option<Self> {
        let reason = InfrastructureFailure::of(pod)?;
        let status = pod.status.as_ref()?;
        let disruption =
            status.conditions.iter().find(|condition| condition.r#type == "DisruptionTarget");
        let message = match (reason, disruption) {
            (InfrastructureFailure::Expired, _) if PodPhase::of(pod) != PodPhase::Failed => {
                "its expiry time has passed"
            }
            (_, Some(disruption)) => disruption.message.as_str(),
            (_, None) => status.message.as_str(),
        };
        Some(Self { reason, message: message.to_owned() })
    }
}

impl Sandbox {
    /// Returns the pod's infrastructure failure, if any. For a deleted pod it remains available for
    /// some minutes, if the sandbox has an [origin](Sandbox::origin).
    ///
    /// # Errors
    /// [`Error::NotFound`] if the pod was deleted for another or an unknown reason.
    pub async fn failure(&self) -> Result<Option<Failure>, Error> {
        match (self.pod().await, self.origin()) {
            (Err(not_found @ Error::NotFound(_)), Some(origin)) => {
                let last = self.last_version(origin).await;
                last.as_ref().and_then(Failure::of).map(Some).ok_or(not_found)
            }
            (pod, _) => Ok(Failure::of(&pod?)),
        }
    }

    /// Waits, without a time limit, until the container exits by itself, and returns its exit code as [`Sandbox::wait_exit`] does.
    ///
    /// # Errors
    /// [`Error::Infrastructure`] as soon as the pod has an infrastructure failure.
    pub async fn wait_result(&self) -> Result<u8, Error> {
        let result = async {
            let initial = self.pod().await?;
            let restarts = self.container_status(&initial).map_or(0, |status| status.restart_count);
            let outcome = |pod: &v1::Pod| {
                let has_exited = stage::exit_code(pod, &self.container, restarts).is_some();
                Failure::of(pod).map(Err).or(has_exited.then_some(Ok(())))
            };
            self.watch_until(&initial, outcome).await?.map_err(Error::Infrastructure)?;
            self.wait_exit_after(&initial).await
        };
        match result.await {
            Err(error) => Err(self.explain(error).await),
            code => code,
        }
    }

    /// Converts the error of an operation that could not reach the sandbox into
    /// [`Error::Infrastructure`], if the pod reports such a failure. Takes at most two seconds.
    pub async fn explain(&self, error: Error) -> Error {
        let should_wait = match error {
            Error::NotRunning(_) => true,
            Error::NotFound(_) | Error::ConnectionLost(_) => false,
            _ => return error,
        };
        let lookup = async {
            if should_wait && let Ok(pod) = self.pod().await {
                // The node reports to the caller before it updates the registry.
                let _ = self
                    .watch_until(&pod, |pod| self.is_no_longer_running(pod).then_some(()))
                    .await;
            }
            self.failure().await
        };
        match tokio::time::timeout(EXPLAIN_TIMEOUT, Box::pin(lookup)).await {
            Ok(Ok(Some(failure))) => Error::Infrastructure(failure),
            Ok(Err(not_found @ Error::NotFound(_))) if matches!(error, Error::NotFound(_)) => {
                not_found
            }
            _ => error,
        }
    }

    /// Like [`Sandbox::explain`], but skipped for a [named](Sandbox::named) sandbox, whose caller
    /// may be unable to read the pod.
    pub(super) async fn explain_if_bound(&self, error: crate::Error) -> Error {
        match self.uid {
            Some(_) => self.explain(error.into()).await,
            None => error.into(),
        }
    }

    /// Returns when a container last lost its writable layer in a restart, if that was after this
    /// handle was created. This happens only to a pod that has a restart policy or is started after
    /// a failure.
    pub async fn files_reset_at(&self) -> Result<Option<std::time::SystemTime>, Error> {
        let reset_time =
            |pod: &v1::Pod| pod.status.as_ref()?.files_reset_at.as_ref().map(lifetime::unix_ms);
        let now = reset_time(&self.pod().await?)
            .filter(|now| Some(*now) != self.origin().and_then(reset_time));
        Ok(now.map(|ms| std::time::UNIX_EPOCH + Duration::from_millis(ms)))
    }

    /// Whether the status no longer reports the container as running.
    fn is_no_longer_running(&self, pod: &v1::Pod) -> bool {
        let state = self.container_status(pod).and_then(|status| status.state.as_ref());
        InfrastructureFailure::of(pod).is_some()
            || state.is_none_or(|state| state.running.is_none())
    }

    /// Returns the last state of a deleted pod, from the watch history.
    async fn last_version(&self, origin: &v1::Pod) -> Option<v1::Pod> {
        let query = Query::all(Kind::Pod).in_namespace(&*self.key.namespace).named(&*self.key.name);
        let mut watch = self.client.watch_after(query, Revision(version_of(origin)));
        loop {
            match watch.next().await.ok()? {
                Item::Event { kind: EventKind::Deleted, object, .. } => {
                    let pod = into_pod(object).ok()?;
                    if !is_restoring(&pod) {
                        return Some(pod);
                    }
                }
                Item::Event { kind: EventKind::Added, object, .. } => {
                    if lifetime::sandbox_uid(&into_pod(object).ok()?)
                        != lifetime::sandbox_uid(origin)
                    {
                        return None;
                    }
                }
                Item::Restarted { .. } | Item::Interrupted(_) => return None,
                Item::Event { .. } | Item::Bookmark(_) => {}
            }
        }
    }

    /// Returns the error for the case that `other` has taken the name of this sandbox's pod.
    pub(super) fn replaced_by(&self, other: &v1::Pod) -> Error {
        let annotation = |key: &str| other.metadata.as_ref()?.annotations.get(key);
        let is_successor = annotation(lifetime::REPLACES).map(String::as_str)
            == self.pod_uid().as_ref().map(|uid| uid.as_str());
        match annotation(lifetime::RECREATED_FOR).filter(|_| is_successor) {
            Some(cause) => Error::NotFound(crate::Error::NotFound(Detail::new(format!(
                "it has been recreated ({cause}) as {}, without its files",
                uid_of(other)
            )))),
            None => Error::deleted(),
        }
    }
}
