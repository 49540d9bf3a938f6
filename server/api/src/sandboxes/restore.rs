//! Restores a pod from a snapshot. One write records the request in the pod. The `lifetimes`
//! controller of this or a later leader then stops the pod and replaces it.

use std::time::Duration;

use boss_proto::{
    bind_mounts,
    intent::{PodPhase, RunState},
    kind::Kind,
    lifetime,
    object::Resource,
    snapshots::{self, RESTORING},
    v1::{self, Pod, RestoreSandboxRequest, RestoreSandboxResponse},
};
use boss_raft_state::View;
use boss_server_access::error::Error;
use boss_server_admission::Write;
use boss_server_objects::derived_pod::restore_blocker;
use serde_json::json;

use super::{SandboxCall, WAIT_TIMEOUT, request_id_reused, uid_of};

/// How long to wait for the pod to stop, beyond its grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

impl SandboxCall<'_> {
    /// Returns the new pod, and the warnings from admission policies.
    pub(super) async fn restore(
        &self,
        request: &RestoreSandboxRequest,
    ) -> Result<(RestoreSandboxResponse, Vec<String>), Error> {
        // Read the pod first: if it is already the successor, the lookup finds the earlier attempt.
        let pod = self.pod();
        let previous = self.previous_effect(&self.view())?;
        let grace = pod.iter().find_map(|pod| pod.spec.as_ref()?.termination_grace_period_seconds);
        let (old_uid, warnings) = match previous {
            Some(effect) if effect.key() == self.key => (effect.uid().to_owned(), Vec::new()),
            Some(_) => return Err(request_id_reused()),
            None => {
                let pod = pod?;
                (uid_of(&pod).to_owned(), self.request_restore(&pod, request).await?)
            }
        };
        let timeout =
            WAIT_TIMEOUT.min(STOP_TIMEOUT + Duration::from_secs(grace.unwrap_or(0).into()));
        let replaced = self.wait_for(&self.key, timeout, |view| self.successor(view, &old_uid));
        let response = replaced.await?.ok_or_else(|| {
            let seconds = timeout.as_secs();
            let hint = if self.pod().is_ok_and(|pod| bind_mounts::awaits_copy(&pod)) {
                "run the `bossctl serve` that has created the container, which copies its bind mounts"
            } else {
                "see the pod's events"
            };
            Error::Precondition(format!("the restore is still pending after {seconds} s: {hint}"))
        })?;
        Ok((response, warnings))
    }

    async fn request_restore(
        &self,
        pod: &Pod,
        request: &RestoreSandboxRequest,
    ) -> Result<Vec<String>, Error> {
        if self.is_storage_snapshot(&request.snapshot) {
            return self.request_rollback(uid_of(pod), request).await;
        }
        let view = self.view();
        let key = self.key_of(Kind::PodSnapshot, &request.snapshot);
        self.service.sessions.verify_snapshot(&view, &self.identity, &key).await?;
        let snapshot =
            view.get(&key).and_then(|record| v1::PodSnapshot::from_object(&record.object));
        let mut containers = pod.spec.clone().unwrap_or_default().containers;
        let position = |name: &str| containers.iter().position(|container| container.name == name);
        let index = match request.container.as_str() {
            "" => snapshot
                .and_then(|snapshot| position(&snapshot.spec.as_ref()?.container))
                .or_else(|| position(&request.fallback_container))
                .or((containers.len() == 1).then_some(0)),
            name => position(name),
        };
        let index = index.ok_or_else(|| {
            Error::invalid(
                "container",
                "the pod has no such container",
                "specify one of its containers",
            )
        })?;
        let image = snapshots::image(&request.snapshot);
        let is_pending =
            pod.spec.iter().flat_map(|spec| &spec.recovery).any(|recovery| recovery.reset);
        let is_same = snapshots::is_restoring(pod) && containers[index].image == image;
        if is_pending && !is_same {
            return Err(Error::Precondition(format!(
                "another restore or a reset to {} is pending: wait for it, or see the pod's events",
                containers[index].image
            )));
        }
        containers[index].image = image;
        let uid = uid_of(pod).to_owned();
        let patch = json!({
            "metadata": { "annotations": { RESTORING: uid } },
            "spec": { "containers": containers, "recovery": { "reset": true } },
        });
        let patch = v1::PatchRequest {
            key: Some(self.key.to_proto()),
            request_id: Some(self.request_id.clone()),
            merge_patch: patch.to_string().into(),
            preconditions: Some(v1::Preconditions { resource_version: None, uid: Some(uid) }),
            field_manager: request.field_manager.clone(),
            ..Default::default()
        };
        Ok(self.submit(Write::Patch(patch).into()).await?.warnings)
    }

    /// Returns the pod that has replaced the one with `old_uid`, or `None` until there is one.
    fn successor(
        &self,
        view: &View,
        old_uid: &str,
    ) -> Result<Option<RestoreSandboxResponse>, Error> {
        let record = view.get(&self.key).ok_or_else(|| self.not_found())?;
        let pod = record.pod().ok_or_else(|| self.not_found())?;
        if uid_of(pod) == old_uid {
            let is_node_lost =
                snapshots::is_restoring(pod) && PodPhase::of(pod) == PodPhase::Unknown;
            return match restore_blocker(pod, |key| Some(&*view.get(key)?.object)) {
                Some(blocker) if is_node_lost => Err(Error::Precondition(blocker)),
                _ => Ok(None),
            };
        }
        let replaced = record.metadata().annotations.get(lifetime::REPLACES);
        if replaced.is_none_or(|uid| uid != old_uid) && !lifetime::has_uid(pod, &self.uid) {
            return Err(self.not_found());
        }
        // Clients would take a stopped pod for one that does not start.
        if bind_mounts::awaits_copy(pod) {
            return Ok(None);
        }
        let is_stopped = pod.spec.iter().any(|spec| RunState::of(spec) == Ok(RunState::Stopped));
        if is_stopped && bind_mounts::are_synchronized(pod) {
            let problem = "the pod was stopped during the restore: start it with `docker start`";
            return Err(Error::Precondition(problem.to_owned()));
        }
        Ok(Some(RestoreSandboxResponse { pod: Some(pod.clone()), revision: view.revision().0 }))
    }
}
