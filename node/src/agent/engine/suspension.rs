//! Suspends pods on request and while they are idle: decides what each pod's driver is to do, pauses probes meanwhile, and says
//! it in the status.

mod driver;
mod traffic;

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::Uid,
    intent::{RunState, SandboxState},
    lifetime::{self, IDLE_CPU_MILLIS_DEFAULT, RESUME_FAILED, SUSPEND_FAILED, Suspension},
    quantity::MilliCpu,
    v1,
};
use tokio::sync::watch;

pub(crate) use self::driver::News;
use self::driver::{Driver, Mode, Wanted};
pub(super) use self::traffic::Traffic;
use super::{Engine, container::Container, lifecycle::Phase, order::Role, pod::Pod};
use crate::agent::{
    activity::{Activity, Gate},
    status::events::Severity,
};

/// What the engine keeps of a pod's suspension. Dropping it ends the driver.
#[derive(Default)]
pub(crate) struct Sleep {
    driver: Option<watch::Sender<Wanted>>,
    /// Of a pod that was found suspended: it may end before it has a driver that opens its gate.
    adopted: Option<Activity>,
    /// The latest.
    news: Option<News>,
    /// While its link is watched for packets.
    traffic: Option<Arc<Activity>>,
    /// The value of the annotation that wakes it.
    wake: Option<String>,
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(activity) = &self.adopted {
            activity.set(Gate::Open);
        }
    }
}

impl Sleep {
    /// Whether its programs cannot answer.
    pub(crate) fn pauses_probes(&self) -> bool {
        matches!(self.news, Some(News::Suspending | News::Suspended(_) | News::ResumeFailed(_)))
    }

    /// Adds it to the status of a pod that runs. An idle pod stays ready, since it answers whoever asks.
    pub(super) fn describe(&self, status: &mut v1::PodStatus) {
        let (reason, message) = match &self.news {
            None | Some(News::Suspending | News::Resumed) => return,
            Some(News::Suspended(cause)) => (cause.as_str(), explain(*cause).to_owned()),
            Some(News::SuspendFailed(why)) => (SUSPEND_FAILED, why.clone()),
            Some(News::ResumeFailed(why)) => (RESUME_FAILED, why.clone()),
        };
        if self.pauses_probes() {
            status.sandbox_state = SandboxState::Suspended.to_string();
        }
        if self.pauses_probes() && reason != Suspension::Idle.as_str() {
            for ready in status.conditions.iter_mut().filter(|it| it.r#type.ends_with("Ready")) {
                "False".clone_into(&mut ready.status);
                (ready.reason, ready.message) = (reason.to_owned(), message.clone());
            }
        }
        (status.reason, status.message) = (reason.to_owned(), message);
    }
}

fn explain(cause: Suspension) -> &'static str {
    match cause {
        Suspension::Requested => "spec.runState is Suspended: it runs again when it is resumed",
        Suspension::Idle => "it is suspended while it is idle: any use wakes it",
    }
}

impl Engine {
    /// An earlier agent has suspended a sandbox of the pod. Why, the registry's list will tell.
    pub(super) fn adopt_suspended(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        pod.sleep.news = Some(News::Suspending);
        pod.sleep.adopted.insert(self.parts.index.activity(uid)).set(Gate::Idle);
    }

    /// Tells the pod's driver what is wanted now, and starts one if the pod needs it.
    pub(super) fn sync_suspension(&mut self, uid: &Uid) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.whole.is_none()) else { return };
        let Some(object) = self.wanted.get(uid) else { return };
        let mode = object.spec.as_ref().map_or(Mode::Run, |spec| mode(spec, pod));
        let is_needless =
            mode == Mode::Run && pod.sleep.driver.is_none() && pod.sleep.news.is_none();
        if is_needless || pod.containers.iter().any(|container| container.is_unwatched) {
            return;
        }
        let running = (0..pod.containers.len()).filter(|it| pod.containers[*it].running.is_some());
        let wanted = Wanted { mode, sandboxes: running.filter_map(|it| pod.sandbox(it)).collect() };
        let activity = self.parts.index.activity(uid);
        if !matches!(mode, Mode::Idle { .. }) {
            pod.sleep.traffic = None;
        } else if pod.sleep.traffic.is_none() {
            let link = self.parts.resources.link(uid);
            pod.sleep.traffic = link.map(|link| self.traffic.watch(link, activity.clone()));
        }
        let wake = object.metadata.as_ref().and_then(|it| it.annotations.get(lifetime::WAKE));
        let is_woken = std::mem::replace(&mut pod.sleep.wake, wake.cloned()).as_ref() != wake;
        if let Some(driver) = &pod.sleep.driver {
            driver.send_if_modified(|before| {
                let is_new = before.mode != wanted.mode || before.ids() != wanted.ids();
                *before = wanted;
                is_new
            });
            if is_woken {
                activity.touch();
            }
            return;
        }
        // Only an adopted pod is suspended without a driver.
        let cause = pod.sleep.news.is_some().then(|| match mode {
            Mode::Suspend => Suspension::Requested,
            Mode::Run | Mode::Idle { .. } => {
                lifetime::suspension(object).unwrap_or(Suspension::Requested)
            }
        });
        pod.sleep.news = cause.map(News::Suspended);
        let (sender, wanted) = watch::channel(wanted);
        pod.sleep.driver = Some(sender);
        let driver = Driver {
            wanted,
            activity,
            serial: Arc::clone(&pod.serial),
            reply: self.sandbox_tasks.reply(pod, pod.attempt),
            clock: Arc::clone(&self.parts.clock),
            cause,
            suspended: Vec::new(),
        };
        self.sandbox_tasks.spawn("suspension", driver.run());
    }

    pub(super) fn handle_suspension(&mut self, uid: &Uid, news: News) {
        let Some(pod) = self.pods.get_mut(uid).filter(|it| it.sleep.driver.is_some()) else {
            return;
        };
        let was_paused = pod.sleep.pauses_probes();
        if pod.sleep.news.replace(news.clone()).as_ref() == Some(&news) {
            return;
        }
        for index in 0..pod.containers.len() {
            if pod.sleep.pauses_probes() {
                pod.containers[index].probing = None;
            } else if was_paused && pod.containers[index].ending.is_none() {
                self.sandbox_tasks.start_probes(pod, index, true);
            }
        }
        match news {
            News::Suspending => return,
            News::Suspended(cause) => self.emit(uid, Severity::Normal, "Suspended", explain(cause)),
            News::Resumed if was_paused => {
                self.emit(uid, Severity::Normal, "Resumed", "it runs again")
            }
            News::Resumed => {}
            News::SuspendFailed(why) => self.emit(uid, Severity::Warning, SUSPEND_FAILED, why),
            News::ResumeFailed(why) => self.emit(uid, Severity::Warning, RESUME_FAILED, why),
        }
        self.report(uid);
    }
}

/// A pod runs while a container of it starts or is told to end. It is not idle before it is ready.
fn mode(spec: &v1::PodSpec, pod: &Pod) -> Mode {
    let is_changing = |container: &Container| match container.phase {
        Phase::Preparing | Phase::Starting => true,
        Phase::Running => container.ending.is_some() || container.health.is_in_hook,
        _ => false,
    };
    if pod.must_end() || !pod.is_running() || pod.containers.iter().any(is_changing) {
        return Mode::Run;
    }
    if RunState::of(spec) == Ok(RunState::Suspended) {
        return Mode::Suspend;
    }
    let mut running = pod.containers.iter().filter(|container| container.running.is_some());
    let is_ready = running.all(|it| it.role != Role::Init && it.health.is_ready);
    spec.idle.as_ref().filter(|_| is_ready).map_or(Mode::Run, |idle| Mode::Idle {
        after: Duration::from_secs(idle.after_seconds.max(1).into()),
        cpu_millis: idle.cpu.parse().map_or(IDLE_CPU_MILLIS_DEFAULT, |MilliCpu(millis)| millis),
    })
}
