//! Hibernates, wakes and moves a pod. One write records the request in the pod. Its node and the
//! `moves` controller do the work, and the call only waits for them.

use boss_proto::{
    hibernation::{self, Availability, Location, MOVE_REQUEST, MovePhase, legacy::FAILURE},
    inodes::{self, AUTOMATIC, Cause, DRAIN_FIELD_MANAGER, QUEUEING_DRAIN_FIELD_MANAGER},
    intent::{PodPhase, RunState},
    lifetime,
    v1::{self, Pod, SandboxResponse},
};
use boss_raft_state::{Digest, View, rbac::Attributes};
use boss_server_access::error::Error;
use boss_server_admission::{Write, authorize};
use boss_server_registry::reads::Consistency;
use boss_server_sessions::waking::{self, IfHibernated};
use serde_json::{Value, json};

use super::{SandboxCall, WAIT_TIMEOUT, request_id_reused, uid_of};

impl SandboxCall<'_> {
    pub(super) async fn hibernate(
        &self,
        request: &v1::HibernateRequest,
    ) -> Result<SandboxResponse, Error> {
        self.check_hibernation_support("spec.runState")?;
        // A move sets the run state when it ends.
        self.wait_for_pod("its move has not ended", |pod| {
            Ok(hibernation::active_move(pod).is_none())
        })
        .await?;
        let mut patch = json!({
            "metadata": { "annotations": { FAILURE: null, AUTOMATIC: null } },
            "spec": { "runState": RunState::Hibernated.as_str() },
        });
        let is_drain = request.field_manager == DRAIN_FIELD_MANAGER;
        if is_drain {
            let mut marked = self.pod()?;
            inodes::mark_automatic(&mut marked, Cause::Eviction);
            patch["metadata"]["annotations"][AUTOMATIC] =
                json!(hibernation::annotation(&marked, AUTOMATIC));
        }
        if boss_proto::queue::request(&self.pod()?).is_some() {
            patch["spec"]["queue"] = Value::Null;
        }
        if !request.location.is_empty() {
            patch["spec"]["hibernation"] = json!({ "location": request.location });
        }
        self.patch_pod(&patch, &request.field_manager).await?;
        self.wait_for_pod("it is not hibernated yet", |pod| {
            let problem = match (hibernation::is_requested(pod), hibernation::failure(pod)) {
                (true, _) if is_drain && hibernation::is_hibernated(pod) => return Ok(true),
                (true, None) => {
                    check_reachable(pod)?;
                    return Ok(match Location::of(pod) {
                        Location::Node => hibernation::is_hibernated(pod),
                        Location::Bucket => hibernation::is_in_bucket(pod),
                    });
                }
                (true, Some(failure)) => {
                    format!("it is hibernated on its node, but not stored in the bucket: {failure}")
                }
                (false, Some(failure)) => {
                    format!("its node cannot hibernate it, and it keeps running: {failure}")
                }
                (false, None) => "it was used or resumed before it was hibernated".to_owned(),
            };
            Err(Error::Precondition(problem))
        })
        .await
    }

    pub(super) async fn wake(&self, request: &v1::WakeRequest) -> Result<SandboxResponse, Error> {
        authorize(&self.view(), &self.identity, &Attributes::for_object("patch", &self.key))?;
        let pod = self.pod()?;
        check_reachable(&pod)?;
        let view = self.view();
        let fits = view.get(&self.key).is_some_and(|record| waking::fits_its_node(&view, record));
        drop(view);
        if fits && Availability::of(&pod) == Availability::Hibernated {
            let patch = json!({ "spec": { "runState": RunState::Running.as_str() } });
            self.patch_pod(&patch, &request.field_manager).await?;
        }
        let sessions = &self.service.sessions;
        tokio::select! {
            result = sessions.await_available(&self.key, lifetime::sandbox_uid(&pod), IfHibernated::Resume) => result?,
            error = self.service.reads.lost_contact() => return Err(error.into()),
        }
        self.wait_for_pod("it does not run yet", |pod| check_reachable(pod).map(|()| true)).await
    }

    pub(super) async fn move_pod(
        &self,
        request: &v1::MoveRequest,
    ) -> Result<SandboxResponse, Error> {
        self.check_hibernation_support("nodeName")?;
        if !request.node_name.is_empty()
            && boss_proto::labels::check_dns_name(&request.node_name).is_err()
        {
            return Err(Error::invalid(
                "nodeName",
                "is not the name of a node",
                "see `bossctl get nodes`",
            ));
        }
        let digest = Digest::of(&[self.identity.uid.as_bytes(), &self.request_id.nonce]);
        // The leader recognizes the move of a drain by its id.
        let prefix = match &*request.field_manager {
            manager @ (DRAIN_FIELD_MANAGER | QUEUEING_DRAIN_FIELD_MANAGER) => manager,
            _ => "",
        };
        let id = format!("{prefix}{:032x}", u128::from_le_bytes(digest.to_bytes()));
        let previous = self.previous_effect(&self.view())?;
        match previous {
            Some(effect) if effect.key() == self.key => {}
            Some(_) => return Err(request_id_reused()),
            None => {
                let pod = self.pod()?;
                if hibernation::active_move(&pod).is_some()
                    || hibernation::move_request(&pod).is_some()
                {
                    return Err(Error::Precondition(
                        "another move is in progress: wait for it".to_owned(),
                    ));
                }
                let node = &request.node_name;
                let patch = if self.has_request_fields() {
                    json!({ "spec": { "moveRequest": { "id": id, "nodeName": node } } })
                } else {
                    json!({ "metadata": { "annotations": { MOVE_REQUEST: format!("{id}/{node}") } } })
                };
                self.patch_pod(&patch, &request.field_manager).await?;
            }
        }
        self.wait_for_pod("the move is still in progress", |pod| {
            let Some(progress) = hibernation::last_move(pod).filter(|progress| progress.id == id)
            else {
                if hibernation::move_request(pod).is_some_and(|request| request.id == id) {
                    return Ok(false);
                }
                return Err(Error::Precondition(
                    "another request has replaced the move: see the pod's events".to_owned(),
                ));
            };
            match progress.phase.parse() {
                Ok(MovePhase::Succeeded) => Ok(true),
                Ok(MovePhase::Failed) => {
                    Err(Error::Precondition(format!("{}: {}", progress.reason, progress.message)))
                }
                Ok(MovePhase::Restoring) => check_reachable(pod).map(|()| false),
                _ => Ok(false),
            }
        })
        .await
    }

    /// Patches the sandbox's pod. Afterwards, the local view includes the write.
    async fn patch_pod(&self, patch: &Value, field_manager: &str) -> Result<(), Error> {
        let uid = Some(uid_of(&self.pod()?).to_owned());
        let request = v1::PatchRequest {
            key: Some(self.key.to_proto()),
            request_id: Some(self.request_id.clone()),
            field_manager: field_manager.to_owned(),
            merge_patch: patch.to_string().into(),
            preconditions: Some(v1::Preconditions { resource_version: None, uid }),
            ..Default::default()
        };
        self.submit(Write::Patch(request).into()).await?;
        self.service.reads.at(Consistency::Linearizable).await?;
        Ok(())
    }

    /// Waits until the sandbox's pod, or its successor, satisfies `is_done`. `pending` describes the
    /// state after the timeout.
    async fn wait_for_pod(
        &self,
        pending: &str,
        is_done: impl Fn(&Pod) -> Result<bool, Error>,
    ) -> Result<SandboxResponse, Error> {
        let sandbox_uid = lifetime::sandbox_uid(&self.pod()?).to_owned();
        let check = |view: &View| {
            let record = view
                .get(&self.key)
                .filter(|record| !record.is_terminating() && record.stable_uid() == sandbox_uid);
            let pod = record.and_then(|record| record.pod()).ok_or_else(|| self.not_found())?;
            Ok(is_done(pod)?
                .then(|| SandboxResponse { pod: Some(pod.clone()), revision: view.revision().0 }))
        };
        self.wait_for(&self.key, WAIT_TIMEOUT, check).await?.ok_or_else(|| {
            let seconds = WAIT_TIMEOUT.as_secs();
            Error::Precondition(format!("{pending} after {seconds} s: see the pod's events"))
        })
    }
}

/// Returns the warning about inode numbers for a pod that has been hibernated.
pub(super) fn warning_after_hibernation(pod: &Pod) -> Option<String> {
    if hibernation::is_in_bucket(pod) {
        return warning_after_move(pod);
    }
    let files = inodes::condition(pod, inodes::IN_USE)?;
    (files.reason == inodes::ON_TMPFS).then(|| inodes::warning(&files.message))
}

/// Returns the warning about inode numbers for a pod that has left its node. If an agent of release
/// 0.4.0 has saved the pod, only its restore finds the files.
pub(super) fn warning_after_move(pod: &Pod) -> Option<String> {
    let message = hibernation::last_move(pod).map(|progress| progress.message.clone());
    message.filter(|message| !message.is_empty()).or_else(|| changed_inodes(pod))
}

/// Returns the warning about inode numbers for a pod that has woken. An agent of release 0.4.0
/// reports none, but the move that has brought the pod to it may have one.
pub(super) fn warning_after_wake(pod: &Pod) -> Option<String> {
    let is_first_wake = pod.status.iter().all(|status| status.attempt <= 1)
        && hibernation::last_move(pod).is_some_and(|progress| progress.reason.is_empty());
    if is_first_wake { warning_after_move(pod) } else { changed_inodes(pod) }
}

fn changed_inodes(pod: &Pod) -> Option<String> {
    inodes::condition(pod, inodes::CHANGED).map(|files| inodes::warning(&files.message))
}

fn check_reachable(pod: &Pod) -> Result<(), Error> {
    let problem = match PodPhase::of(pod) {
        PodPhase::Pending | PodPhase::Running => return Ok(()),
        PodPhase::Unknown => "its node is unreachable: try again when the node is back",
        PodPhase::Succeeded | PodPhase::Failed => "it has exited: see bossctl describe pod",
    };
    Err(Error::Precondition(problem.to_owned()))
}
