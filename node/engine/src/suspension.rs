//! Suspends pods on request and while they are idle: sets the target of each pod's driver, pauses
//! probes meanwhile, and reflects the state in the status.

mod driver;
mod traffic;

use std::{sync::Arc, time::Duration};

use boss_node_services::{Activity, WakeState, events::Severity, intent::Role};
use boss_proto::{
    hibernation::is_requested,
    ids::Uid,
    intent::{RunState, SandboxState},
    lifetime::{self, IDLE_CPU_MILLIS_DEFAULT, RESUME_FAILED, SUSPEND_FAILED, Suspension},
    quantity::MilliCpu,
    v1,
};
use tokio::sync::watch;

pub(crate) use self::driver::SuspensionEvent;
use self::driver::{Driver, Mode, SuspensionTarget};
pub(super) use self::traffic::Traffic;
use super::{Engine, container::Container, lifecycle::Phase, pod::Pod};

/// The engine's state for a pod's suspension. Dropping it stops the driver.
#[derive(Default)]
pub(crate) struct SuspensionState {
    driver: Option<watch::Sender<SuspensionTarget>>,
    /// The activity tracker of a pod that was adopted while suspended. It is kept here because the
    /// pod may exit before a driver exists to mark it active again.
    adopted: Option<Activity>,
    /// The latest event from the driver.
    last_event: Option<SuspensionEvent>,
    /// Set while the pod's link is watched for packets.
    traffic: Option<Arc<Activity>>,
    /// The last value of the wake annotation.
    wake: Option<String>,
}

impl Drop for SuspensionState {
    fn drop(&mut self) {
        if let Some(activity) = &self.adopted {
            activity.set(WakeState::Active);
        }
    }
}

impl SuspensionState {
    /// Whether probes are paused because the pod's processes cannot respond.
    pub(crate) fn pauses_probes(&self) -> bool {
        matches!(
            self.last_event,
            Some(
                SuspensionEvent::Suspending
                    | SuspensionEvent::Suspended(_)
                    | SuspensionEvent::ResumeFailed(_)
            )
        )
    }

    /// Adds the suspension to the status of a running pod. An idle pod stays ready, since any
    /// request wakes it.
    pub(super) fn apply_to_status(&self, status: &mut v1::PodStatus) {
        let (reason, message) = match &self.last_event {
            None | Some(SuspensionEvent::Suspending | SuspensionEvent::Resumed) => return,
            Some(SuspensionEvent::Suspended(cause)) => {
                (cause.as_str(), suspension_message(*cause).to_owned())
            }
            Some(SuspensionEvent::SuspendFailed(message)) => (SUSPEND_FAILED, message.clone()),
            Some(SuspensionEvent::ResumeFailed(message)) => (RESUME_FAILED, message.clone()),
        };
        if self.pauses_probes() {
            status.sandbox_state = SandboxState::Suspended.to_string();
        }
        if self.pauses_probes() && reason != Suspension::Idle.as_str() {
            for ready in
                status.conditions.iter_mut().filter(|condition| condition.r#type.ends_with("Ready"))
            {
                "False".clone_into(&mut ready.status);
                ready.reason = reason.to_owned();
                ready.message = message.clone();
            }
        }
        status.reason = reason.to_owned();
        status.message = message;
    }
}

fn suspension_message(cause: Suspension) -> &'static str {
    match cause {
        Suspension::Requested => "spec.runState is Suspended: resume the pod to run it again",
        Suspension::Idle => "the pod is suspended because it is idle: any use wakes it",
    }
}

impl Engine {
    /// Records that a previous agent suspended a sandbox of the pod. The cause of the suspension is
    /// unknown until the pod list arrives.
    pub(super) fn adopt_suspended(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.suspension.last_event = Some(SuspensionEvent::Suspending);
        pod.suspension.adopted.insert(self.deps.index.activity(uid)).set(WakeState::Idle);
    }

    /// Sends the current target to the pod's driver, and starts a driver if the pod needs one.
    pub(super) fn sync_suspension(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.pod_phase.is_none()) else {
            return;
        };
        // A pod stays suspended, or running, until it is hibernated.
        let Some(object) = self.desired.get(uid).filter(|pod| !is_requested(pod)) else { return };
        let mode = object.spec.as_ref().map_or(Mode::Run, |spec| mode(spec, pod));
        let needs_no_driver = mode == Mode::Run
            && pod.suspension.driver.is_none()
            && pod.suspension.last_event.is_none();
        if needs_no_driver || pod.containers.iter().any(|container| container.is_unwatched) {
            return;
        }
        let running =
            (0..pod.containers.len()).filter(|index| pod.containers[*index].running.is_some());
        let target = SuspensionTarget {
            mode,
            sandboxes: running.filter_map(|index| pod.sandbox(index)).collect(),
        };
        let activity = self.deps.index.activity(uid);
        if !matches!(mode, Mode::Idle { .. }) {
            pod.suspension.traffic = None;
        } else if pod.suspension.traffic.is_none() {
            let link = self.deps.resources.link(uid);
            pod.suspension.traffic = link.map(|link| self.traffic.watch(link, activity.clone()));
        }
        let wake =
            object.metadata.as_ref().and_then(|metadata| metadata.annotations.get(lifetime::WAKE));
        let is_wake_requested =
            std::mem::replace(&mut pod.suspension.wake, wake.cloned()).as_ref() != wake;
        if let Some(driver) = &pod.suspension.driver {
            driver.send_if_modified(|current| {
                let is_new = current.mode != target.mode || current.ids() != target.ids();
                *current = target;
                is_new
            });
            if is_wake_requested {
                activity.touch();
            }
            return;
        }
        // Only an adopted pod is suspended without a driver.
        let cause = pod.suspension.last_event.is_some().then(|| match mode {
            Mode::Suspend => Suspension::Requested,
            Mode::Run | Mode::Idle { .. } => {
                lifetime::suspension(object).unwrap_or(Suspension::Requested)
            }
        });
        pod.suspension.last_event = cause.map(SuspensionEvent::Suspended);
        let (sender, target) = watch::channel(target);
        pod.suspension.driver = Some(sender);
        let driver = Driver {
            target,
            activity,
            serial: Arc::clone(&pod.serial),
            reply: self.sandbox_tasks.reply(pod, pod.attempt),
            clock: Arc::clone(&self.deps.clock),
            cause,
            suspended: Vec::new(),
        };
        self.sandbox_tasks.spawn("suspension", driver.run());
    }

    pub(super) fn handle_suspension(&mut self, uid: &Uid, event: SuspensionEvent) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.suspension.driver.is_some()) else {
            return;
        };
        let was_paused = pod.suspension.pauses_probes();
        if pod.suspension.last_event.replace(event.clone()).as_ref() == Some(&event) {
            return;
        }
        for index in 0..pod.containers.len() {
            if pod.suspension.pauses_probes() {
                pod.containers[index].probe_guard = None;
            } else if was_paused && pod.containers[index].stop_reason.is_none() {
                self.sandbox_tasks.start_probes(pod, index, true);
            }
        }
        match event {
            SuspensionEvent::Suspending => return,
            SuspensionEvent::Suspended(cause) => {
                self.emit(uid, Severity::Normal, "Suspended", suspension_message(cause))
            }
            SuspensionEvent::Resumed if was_paused => {
                self.emit(uid, Severity::Normal, "Resumed", "the pod is running again")
            }
            SuspensionEvent::Resumed => {}
            SuspensionEvent::SuspendFailed(message) => {
                self.emit(uid, Severity::Warning, SUSPEND_FAILED, message)
            }
            SuspensionEvent::ResumeFailed(message) => {
                self.emit(uid, Severity::Warning, RESUME_FAILED, message)
            }
        }
        self.report(uid);
    }
}

/// Chooses the pod's suspension mode. The pod must run while a container is starting or stopping,
/// and never counts as idle before it is ready.
fn mode(spec: &v1::PodSpec, pod: &Pod) -> Mode {
    let is_changing = |container: &Container| match container.phase {
        // It cannot be removed, so one with a wrong image would keep the pod awake for ever.
        Phase::Preparing if container.role == Role::Ephemeral => false,
        Phase::Preparing | Phase::Starting => true,
        Phase::Running => container.stop_reason.is_some() || container.health.is_in_hook,
        _ => false,
    };
    if pod.must_terminate() || !pod.is_running() || pod.containers.iter().any(is_changing) {
        return Mode::Run;
    }
    if RunState::of(spec) == Ok(RunState::Suspended) {
        return Mode::Suspend;
    }
    let mut running = pod.containers.iter().filter(|container| container.running.is_some());
    let is_ready =
        running.all(|container| container.role != Role::Init && container.health.is_ready);
    spec.idle.as_ref().filter(|_| is_ready).map_or(Mode::Run, |idle| Mode::Idle {
        after: Duration::from_secs(idle.after_seconds.max(1).into()),
        cpu_millis: idle.cpu.parse().map_or(IDLE_CPU_MILLIS_DEFAULT, |MilliCpu(millis)| millis),
    })
}
