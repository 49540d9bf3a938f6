//! Gives running containers the CPU and memory of their pod's spec. A resize that fails is retried
//! until it succeeds or the spec changes.

use std::time::Duration;

use boss_node_services::{
    events::{Severity, timestamp},
    intent::{self, Role},
};
use boss_proto::{
    hibernation,
    ids::Uid,
    intent::SandboxClass,
    resize::{IN_PROGRESS, Size},
    v1,
};

use super::{Engine, container::Container, messages::Progress, pod::Pod, serial};

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state of a container's resize.
#[derive(Default)]
pub(crate) struct ResizeState {
    pub(super) is_in_flight: bool,
    /// The size that could not be applied, and why.
    pub(super) failure: Option<(Size, String)>,
    is_backing_off: bool,
    /// The generation of the pod when the last resize was complete.
    generation: u32,
}

#[derive(Debug)]
pub(crate) enum ResizeEvent {
    Finished(Size, Result<(), String>),
    RetryDue,
}

impl Engine {
    /// Starts a resize of each running container whose size differs from the spec.
    pub(super) fn sync_size(&mut self, uid: &Uid) {
        let (Some(desired), Some(pod)) = (self.desired.get(uid), self.pods.get_mut(uid)) else {
            return;
        };
        let mut is_failure_resolved = false;
        for index in 0..pod.containers.len() {
            let size = missing_size(desired, &pod.containers[index]);
            let size = size.filter(|_| pod.pod_phase.is_none());
            let state = &mut pod.containers[index].resize;
            if state.failure.take_if(|(failed, _)| Some(*failed) != size).is_some() {
                state.is_backing_off = false;
                is_failure_resolved = true;
            }
            let size = size.filter(|_| !state.is_in_flight && !state.is_backing_off);
            let Some(size) = size else { continue };
            let Some(sandbox) = pod.sandbox(index) else { continue };
            pod.containers[index].resize.is_in_flight = true;
            let reply = self.sandbox_tasks.reply(pod, sandbox.id.attempt);
            let lock = serial::enqueue(&pod.serial);
            self.sandbox_tasks.spawn("resize", async move {
                let guard = lock.await;
                let result = sandbox.runtime.resize(&sandbox.id, size).await;
                drop(guard);
                let has_failed = result.is_err();
                let finished =
                    ResizeEvent::Finished(size, result.map_err(|error| error.to_string()));
                reply.report(Progress::Resize(finished)).await;
                if has_failed {
                    tokio::time::sleep(RETRY_DELAY).await;
                    reply.report(Progress::Resize(ResizeEvent::RetryDue)).await;
                }
            });
        }
        if is_failure_resolved {
            self.report(uid);
        }
    }

    pub(super) fn handle_resize(&mut self, uid: &Uid, index: usize, event: ResizeEvent) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let Container { name, spec, resize: state, .. } = &mut pod.containers[index];
        let ResizeEvent::Finished(size, result) = event else {
            state.is_backing_off = false;
            return;
        };
        state.is_in_flight = false;
        state.is_backing_off = result.is_err();
        match result {
            Ok(()) => {
                spec.iter_mut().for_each(|spec| spec.limits = spec.limits.with_size(size));
                state.generation = self.desired.get(uid).map_or(0, |pod| generation_of(pod));
                pod.status_changed = true;
                let message = format!("resized container {name}");
                self.deps.index.usage.forget_latest(uid);
                self.emit(uid, Severity::Normal, "ResizeCompleted", message);
            }
            // Only the first failure is reported: each would be a write.
            Err(_) if state.failure.is_some() => {}
            Err(cause) => {
                let message = format!("container {name} was not resized: {cause}");
                state.failure = Some((size, message.clone()));
                pod.status_changed = true;
                self.emit(uid, Severity::Warning, "ResizeError", message);
            }
        }
    }
}

impl Pod {
    pub(super) fn apply_resize_to_status(
        &self,
        desired: &v1::Pod,
        status: &mut v1::PodStatus,
        now_ms: u64,
    ) {
        // Otherwise the observed generation would also confirm a hibernation or a wake.
        if hibernation::transition(desired).is_none() || hibernation::is_status_current(desired) {
            let generations = self.containers.iter().map(|container| container.resize.generation);
            status.observed_generation = generations.fold(status.observed_generation, u32::max);
        }
        let message = self.containers.iter().find_map(|container| {
            let (size, message) = container.resize.failure.as_ref()?;
            (missing_size(desired, container) == Some(*size)).then(|| message.clone())
        });
        status.conditions.extend(message.map(|message| v1::Condition {
            r#type: IN_PROGRESS.to_owned(),
            status: "True".to_owned(),
            reason: "Error".to_owned(),
            message,
            last_transition_time: timestamp(now_ms * 1_000),
            observed_generation: generation_of(desired),
        }));
    }
}

fn generation_of(pod: &v1::Pod) -> u32 {
    pod.metadata.as_ref().map_or(0, |metadata| metadata.generation)
}

/// The size in the pod's spec, if the container runs with another one.
fn missing_size(desired: &v1::Pod, container: &Container) -> Option<Size> {
    let started = container.running.as_ref().and(container.spec.as_ref())?;
    let spec = desired.spec.as_ref()?;
    let limited = if container.role == Role::Ephemeral {
        spec.containers.first()?
    } else {
        intent::find_container(spec, &container.name)?
    };
    let size = Size::desired(spec, limited);
    (size != started.limits.size() && intent::class(spec) != Ok(SandboxClass::Remote))
        .then_some(size)
}
