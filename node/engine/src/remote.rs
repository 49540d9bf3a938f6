//! Reflects the state of a remote sandbox in its pod's status while the shim reports it as
//! starting or unknown.

use std::time::Duration;

use boss_client::Client;
use boss_node_runtime::remote::{State, StatusOverride};
use boss_proto::{
    ids::Uid,
    intent::{PodPhase, Reason, SandboxClass, SandboxState},
    v1,
};

use super::{Engine, messages::Progress, pod::Pod, sandbox_tasks::Reply};

/// How often the shim's status override is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL_WHILE_STARTING: Duration = Duration::from_millis(50);
/// The timeout for reading the Secret that holds the token.
const TOKEN_REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// A failed probe only counts after this delay, which is longer than a shim and the engine need
/// to notice a lost connection and pause the probes.
pub(super) const PROBE_FAILURE_DELAY: Duration = Duration::from_secs(9);

impl Engine {
    /// Follows the status overrides of a container that has started, if it is remote.
    pub(super) fn watch_remote(&mut self, uid: &Uid, index: usize) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let sandbox = pod
            .sandbox(index)
            .filter(|sandbox| sandbox.runtime.description().class() == SandboxClass::Remote);
        let Some(dir) = sandbox.and_then(|sandbox| sandbox.dir()) else { return };
        let state = State::new(&dir);
        let status_override = state.status_override();
        let reply = self.sandbox_tasks.reply(pod, pod.containers[index].attempt);
        let watch = follow(state, status_override.clone(), self.deps.client.clone(), reply);
        self.sandbox_tasks.spawn("watch remote", watch);
        pod.containers[index].remote = None;
        self.handle_remote(uid, index, status_override);
    }

    /// Records a status override. Probes are paused while there is one: they would fail and restart
    /// the container.
    pub(super) fn handle_remote(
        &mut self,
        uid: &Uid,
        index: usize,
        status_override: Option<StatusOverride>,
    ) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        let was_paused = std::mem::replace(&mut container.remote, status_override).is_some();
        pod.status_changed = true;
        if container.remote.is_some() {
            container.probe_guard = None;
        } else if was_paused && container.running.is_some() && container.stop_reason.is_none() {
            let is_past_hook = !container.health.is_in_hook;
            self.sandbox_tasks.start_probes(pod, index, is_past_hook);
        }
    }
}

async fn follow(
    state: State,
    mut last_override: Option<StatusOverride>,
    client: Client,
    reply: Reply,
) {
    loop {
        match last_override {
            Some(StatusOverride::Starting(_)) => {
                tokio::time::sleep(POLL_INTERVAL_WHILE_STARTING).await
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
        if state.is_absent() {
            return;
        }
        let status_override = state.status_override();
        if status_override != last_override {
            last_override.clone_from(&status_override);
            reply.report(Progress::Remote(status_override)).await;
        }
        // The token may have expired, and its Secret may hold a new one.
        if matches!(last_override, Some(StatusOverride::Unknown(_))) {
            let _ = tokio::time::timeout(TOKEN_REFRESH_TIMEOUT, state.refresh_token(&client)).await;
        }
    }
}

/// Overrides the status of a pod whose running container has a status override.
pub(super) fn override_status(pod: &Pod, status: &mut v1::PodStatus) {
    let mut running = pod.containers.iter().filter(|container| container.running.is_some());
    let Some(status_override) = running.find_map(|container| container.remote.as_ref()) else {
        return;
    };
    let (phase, state, reason, ready, message) = match status_override {
        StatusOverride::Starting(message) => {
            (PodPhase::Pending, SandboxState::Starting, "", "False", message)
        }
        StatusOverride::Unknown(message) => (
            PodPhase::Unknown,
            SandboxState::Unknown,
            Reason::StatusUnknown.as_str(),
            "Unknown",
            message,
        ),
    };
    status.phase = phase.to_string();
    status.sandbox_state = state.to_string();
    status.reason = reason.to_owned();
    status.message = message.clone();
    status.container_statuses.iter_mut().for_each(|container| container.ready = false);
    for condition in
        status.conditions.iter_mut().filter(|condition| condition.r#type.ends_with("Ready"))
    {
        ready.clone_into(&mut condition.status);
        condition.reason = reason.to_owned();
        condition.message = message.clone();
    }
}
