//! The life cycle of single containers: starts them in order, reacts to probes and exits, and restarts them.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    ids::Uid,
    intent::{PodPhase, Reason, RestartPolicy, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId,
    files::{Exit, ExitKind, Running},
};

use super::{Engine, wanted_of};
use crate::{
    agent::{
        engine::{
            container::Ending,
            lifecycle::{Effect, Event, Phase, step},
            messages::Progress,
            order::{self, Next, Role},
            reconcile::Wanted,
            restart::{self, Verdict},
        },
        intent::{self, Execution, Node, Refusal},
        probes::{Health, News},
        status::{self, events::Severity},
    },
    runtime::{self, WaitReason},
};

/// Longest pause between two looks for what a container names, and between two starts that fail by the fault of the node.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(10);
/// What a container shows whose image could not be had just now.
const PULL_FAILED: &str = "ErrImagePull";
/// The same, once that has happened more than once.
const PULL_WAITS: &str = "ImagePullBackOff";

impl Engine {
    /// Does what is due for the pod's containers, until something else must happen first. Then tells the registry what is new.
    pub(super) fn sync_pod(&mut self, uid: &Uid) {
        while let Some(pod) = self.pods.get(uid).filter(|pod| pod.whole.is_none()) {
            match order::next(&pod.standings(), pod.must_end()) {
                Next::Begin(due) if self.may_begin(uid) => {
                    due.into_iter().for_each(|index| self.step(uid, index, Event::Begin));
                }
                Next::Wait | Next::Begin(_) => break,
                Next::End(due) => due.into_iter().for_each(|index| self.end_one(uid, index)),
                Next::Over => {
                    self.finish(uid);
                    break;
                }
            }
        }
        self.sync_suspension(uid);
        if self.pods.get_mut(uid).is_some_and(|pod| std::mem::take(&mut pod.status_changed)) {
            self.report(uid);
        }
    }

    /// An adopted pod may have been given up or deleted meanwhile.
    fn may_begin(&self, uid: &Uid) -> bool {
        let wanted = self.wanted.get(uid).map(|pod| wanted_of(pod));
        matches!(wanted, Some(Wanted { deleting: false, terminal: false, halted: false }))
    }

    /// It is not needed any more, and does not run again.
    fn end_one(&mut self, uid: &Uid, index: usize) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        if container.phase != Phase::Running {
            return self.step(uid, index, Event::EndedForGood);
        }
        container.ending = Some(Ending::ForGood);
        container.probing = None;
        self.sandbox_tasks.end(pod, index, pod.grace);
    }

    /// Something happens to one container.
    fn step(&mut self, uid: &Uid, index: usize, event: Event) {
        let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.whole.is_none()) else { return };
        let container = &mut pod.containers[index];
        let (phase, effects) = step(container.phase, event);
        let attempt = container.attempt;
        tracing::debug!(pod = %uid, container = container.name, attempt, from = ?container.phase, ?event, to = ?phase, "step");
        container.phase = phase;
        if phase != Phase::Preparing {
            container.preparing = None;
        }
        if phase == Phase::Ended {
            self.parts.index.end_container(uid, &container.name);
        }
        for effect in effects {
            match effect {
                Effect::Prepare => self.prepare(uid, index),
                Effect::WatchForEnd => self.watch(uid, index, false),
                effect => self.perform_one(uid, index, effect),
            }
        }
    }

    fn perform_one(&mut self, uid: &Uid, index: usize, effect: Effect) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        match effect {
            Effect::Start => self.sandbox_tasks.start(pod, index),
            Effect::ArmBackoff => self.sandbox_tasks.wait_for_backoff(pod, index),
            Effect::Report => pod.status_changed = true,
            // Those are of whole pods, or done by the caller.
            Effect::Prepare
            | Effect::WatchForEnd
            | Effect::Halt
            | Effect::Stop
            | Effect::Remove
            | Effect::Release => {}
        }
    }

    /// Looks after a container that runs.
    pub(super) fn watch(&mut self, uid: &Uid, index: usize, is_adopted: bool) {
        self.watch_remote(uid, index);
        let Some(pod) = self.pods.get_mut(uid) else { return };
        self.sandbox_tasks.watch_for_end(pod, index);
        self.sandbox_tasks.watch_disk(pod, index);
        self.sandbox_tasks.watch_volumes(pod);
        self.sandbox_tasks.start_probes(pod, index, is_adopted);
    }

    /// What a helper tells of the current execution of a container.
    pub(super) fn handle_container(&mut self, uid: &Uid, index: usize, progress: Progress) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        let is_prepared = container.phase == Phase::Preparing && pod.whole.is_none();
        match progress {
            Progress::Preparing(what) if is_prepared => {
                container.pull_progress = Some(what);
                pod.status_changed = true;
            }
            Progress::Prepared(values) if is_prepared => {
                container.values = values;
                container.pull_progress = None;
                (container.wait_reason, container.retries) = (None, 0);
                self.step(uid, index, Event::Prepared);
            }
            Progress::Unready(missing) if is_prepared => self.wait_for(uid, index, missing),
            Progress::ProviderDue if is_prepared => self.plan(uid, index),
            Progress::Started(running) => self.handle_start(uid, index, running),
            Progress::NotStarted(runtime::Error::Sandbox { reason, message }) => {
                let how = ExitKind::NotStarted { reason: reason.to_string(), message };
                let finished_at_us = self.parts.clock.unix_millis() * 1_000;
                self.handle_end(uid, index, Exit::new(how, 0, finished_at_us), String::new());
            }
            Progress::Exited(exit, words) => self.handle_end(uid, index, exit, words),
            Progress::Health(news) => self.handle_health(uid, index, &news),
            Progress::DiskOver { bytes, bytes_max } => self.end_for_disk(uid, bytes, bytes_max),
            Progress::Remote(notice) => self.handle_remote(uid, index, notice),
            Progress::BackoffOver => self.step(uid, index, Event::BackoffOver),
            _ => {}
        }
    }

    fn handle_start(&mut self, uid: &Uid, index: usize, running: Running) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.first_started_at_us == 0 {
            pod.first_started_at_us = running.started_at_us;
        }
        if pod.whole.is_some_and(Phase::is_halted) {
            // The start was on its way when the stop was done.
            return self.perform(uid, Effect::Halt);
        }
        let has_others = pod.containers.len() > 1;
        let container = &mut pod.containers[index];
        if container.phase != Phase::Starting || pod.whole.is_some() {
            return;
        }
        let attempt = container.attempt;
        let which =
            if has_others { format!("container {}, ", container.name) } else { String::new() };
        let message = format!("started {which}attempt {attempt} with pid {}", running.pid);
        // The files of a process are the node's, and stay.
        let has_files = pod
            .runtime
            .as_ref()
            .is_some_and(|it| it.description().class() != SandboxClass::Process);
        let is_reset = std::mem::take(&mut container.has_lost_files)
            && has_files
            && container.role != Role::Init;
        let reset = is_reset.then(|| format!("container {} has started again without the files that it had written outside volumes", container.name));
        if is_reset {
            pod.files_reset_at_us = running.started_at_us;
        }
        container.running = Some(running);
        container.health = Health::at_start(&container.checks);
        container.has_started |= container.health.has_started;
        self.step(uid, index, Event::Started);
        self.emit(uid, Severity::Normal, "Started", message);
        if let Some(message) = reset {
            self.emit(uid, Severity::Warning, "FilesReset", message);
        }
        // It may have been given up meanwhile.
        self.reconcile_one(uid);
    }

    fn handle_health(&mut self, uid: &Uid, index: usize, news: &News) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        if pod.sleep.pauses_probes() {
            return;
        }
        let grace = pod.grace;
        let container = &mut pod.containers[index];
        // Who is told to end need not answer.
        if container.phase != Phase::Running || container.ending.is_some() || pod.whole.is_some() {
            return;
        }
        container.health.learn(news, &container.checks);
        container.has_started |= container.health.has_started;
        let name = container.name.clone();
        match news {
            News::HookEnded | News::Started | News::Ready | News::Unready(_) => {
                pod.status_changed = true
            }
            News::Failed(why) => {
                self.emit(uid, Severity::Warning, "Unhealthy", format!("container {name}: {why}"));
            }
            News::Sick { reason, why, grace: own } => {
                container.ending = Some(Ending::Unhealthy);
                container.probing = None;
                let next = match container.policy {
                    RestartPolicy::Never => "it will not run again, by its restart policy",
                    RestartPolicy::Always | RestartPolicy::OnFailure => "it will be restarted",
                };
                pod.status_changed = true;
                self.sandbox_tasks.end(pod, index, own.unwrap_or(grace));
                self.emit(uid, Severity::Warning, reason, format!("container {name}: {why}"));
                let message = format!("stopping container {name}: {why}; {next}");
                self.emit(uid, Severity::Normal, "Killing", message);
            }
        }
    }

    /// Something ran, or did not even start, and is over.
    fn handle_end(&mut self, uid: &Uid, index: usize, exit: Exit, words: String) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let must_end = pod.must_end();
        let has_others = pod.containers.len() > 1;
        let container = &mut pod.containers[index];
        container.running = None;
        container.probing = None;
        container.last_exit = Some(exit.clone());
        container.termination_message = words;
        // That was before the pod stood still; it has not begun again yet.
        if pod.whole.is_some() || container.phase == Phase::Waiting {
            return;
        }
        let policy = match (container.ending, container.policy) {
            // However it has ended: it did not do its work.
            (Some(Ending::Unhealthy), RestartPolicy::OnFailure) => RestartPolicy::Always,
            (_, policy) => policy,
        };
        let verdict = match must_end || container.ending == Some(Ending::ForGood) {
            true => Verdict::Final,
            false => restart::decide(policy, &exit, container.failures),
        };
        let which =
            if has_others { format!("container {}: ", container.name) } else { String::new() };
        match verdict {
            Verdict::Final => {
                let was_dismissed = container.role == Role::Sidecar && container.ending.is_some();
                let is_known =
                    self.wanted.get(uid).is_some_and(|pod| PodPhase::of(pod).is_terminal());
                self.step(uid, index, Event::EndedForGood);
                if !exit.is_success() && !is_known && !was_dismissed {
                    let message = format!("{which}{}", describe(&exit));
                    self.emit(uid, Severity::Warning, "Failed", message);
                }
            }
            Verdict::Restart { after, failures } => {
                let is_of_node = matches!(&exit.how, ExitKind::NotStarted { reason, .. } if reason == Reason::ProviderUnavailable.as_str());
                let after = if is_of_node { after.min(LOOK_PAUSE_MAX) } else { after };
                container.has_lost_files |= !matches!(exit.how, ExitKind::NotStarted { .. });
                container.failures = failures;
                container.backoff = after;
                self.step(uid, index, Event::EndedForNow);
                let message = format!("{which}{}; starting again in {after:?}", describe(&exit));
                self.emit(uid, Severity::Warning, "BackOff", message);
            }
        }
    }

    /// Makes the next execution.
    fn prepare(&mut self, uid: &Uid, index: usize) {
        let pod = self.pods.get_mut(uid).filter(|_| self.wanted.contains_key(uid));
        let Some(pod) = pod else { return };
        pod.attempt += 1;
        pod.containers[index].begin_execution(pod.attempt);
        self.plan(uid, index);
    }

    /// Hands the current execution to a provider. What the node cannot do at all ends the pod here.
    fn plan(&mut self, uid: &Uid, index: usize) {
        let Some(wanted) = self.wanted.get(uid).cloned() else { return };
        // Asked first: the trial may end between this and the refusal.
        let is_starting = self.parts.providers.is_starting_for(&wanted);
        let refused = self.check_room(uid, index, &wanted).err();
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let main = pod.main().to_owned();
        let container = &mut pod.containers[index];
        let restarts = container.runs.saturating_sub(1);
        let planned =
            refused.map_or_else(|| self.parts.providers.choose(&wanted), Err).and_then(|runtime| {
                let node = Node {
                    name: self.parts.node.as_str(),
                    address: &self.parts.host_ip,
                    allocatable: self.parts.allocatable,
                };
                let execution = Execution {
                    id: SandboxId::new(uid, container.attempt),
                    container: &container.name,
                    restarts,
                    failures_before: container.failures,
                };
                Ok((runtime, intent::sandbox(&wanted, execution, node)?))
            });
        match planned {
            Ok((runtime, sandbox)) => {
                container.spec = Some(sandbox);
                container.wait_reason = None;
                pod.runtime = Some(runtime);
                if let Some(sandbox) = pod.sandbox(index) {
                    self.parts.index.begin(uid, &main, sandbox);
                }
                self.prepare_after(uid, index, &wanted, Duration::ZERO);
            }
            Err(refusal)
                if refusal.is_temporary()
                    && (pod.restart_policy != RestartPolicy::Never || is_starting) =>
            {
                let Refusal { reason, message } = refusal;
                let missing =
                    WaitReason { reason, waiting: reason.as_str(), message: message.clone() };
                let is_news = container.wait_reason.replace(missing.clone()) != Some(missing);
                pod.status_changed |= is_news;
                self.sandbox_tasks.wait_for_provider(pod, index, wanted);
                if is_news {
                    self.emit(uid, Severity::Warning, reason.as_str(), message);
                }
            }
            Err(refusal) => {
                let message = format!("{}: {}", refusal.reason, refusal.message);
                pod.refusal = Some(refusal);
                self.step(uid, index, Event::EndedForGood);
                self.emit(uid, Severity::Warning, "Failed", message);
            }
        }
    }

    fn prepare_after(&mut self, uid: &Uid, index: usize, wanted: &Arc<v1::Pod>, after: Duration) {
        let Some(pod) = self.pods.get_mut(uid) else { return };
        self.sandbox_tasks.prepare(pod, index, Arc::clone(wanted), after);
    }

    /// Looks again until what the sandbox needs is there: somebody may be about to create it.
    fn wait_for(&mut self, uid: &Uid, index: usize, mut missing: WaitReason) {
        let Some(wanted) = self.wanted.get(uid).cloned() else { return };
        let Some(pod) = self.pods.get_mut(uid) else { return };
        let container = &mut pod.containers[index];
        container.retries = container.retries.saturating_add(1);
        container.pull_progress = None;
        if missing.waiting == PULL_FAILED && container.retries > 1 {
            missing.waiting = PULL_WAITS;
        }
        let is_config = missing.reason == Reason::ConfigMissing;
        let after = restart::backoff(container.retries);
        // A registry is not asked as often as our own servers.
        let is_cheap = is_config || missing.reason == Reason::ProviderUnavailable;
        let after = if is_cheap { after.min(LOOK_PAUSE_MAX) } else { after };
        let is_news = container.wait_reason.as_ref() != Some(&missing);
        container.wait_reason = Some(missing.clone());
        pod.status_changed |= is_news;
        self.prepare_after(uid, index, &wanted, after);
        if is_news {
            let WaitReason { reason, waiting, message } = missing;
            match waiting {
                _ if is_config => self.emit(uid, Severity::Warning, reason.as_str(), message),
                PULL_WAITS => {
                    self.emit(uid, Severity::Warning, "BackOff", format!("{waiting}: {message}"))
                }
                _ => self.emit(uid, Severity::Warning, "Failed", format!("{waiting}: {message}")),
            }
        }
    }

    /// A provider may have a bound of its own.
    fn check_room(&self, uid: &Uid, index: usize, wanted: &v1::Pod) -> Result<(), Refusal> {
        let runtime = self.parts.providers.choose(wanted)?;
        let reports = self.parts.providers.reports();
        let most = reports
            .iter()
            .find(|report| report.name == runtime.description().name())
            .map_or(0, |report| report.concurrency_max);
        if most == 0 {
            return Ok(());
        }
        let is_same = |other: &Arc<dyn runtime::Runtime>| {
            other.description().name() == runtime.description().name()
        };
        let of_provider =
            self.pods.values().filter(|pod| pod.runtime.as_ref().is_some_and(is_same));
        let active = of_provider.flat_map(|pod| {
            let others = pod.containers.iter().enumerate();
            others.filter(|(at, container)| {
                container.is_active() && (pod.uid != *uid || *at != index)
            })
        });
        let active = active.count();
        if active < most as usize {
            return Ok(());
        }
        let message =
            format!("provider {} runs {active} sandboxes, its most", runtime.description().name());
        Err(Refusal { reason: Reason::InsufficientResources, message })
    }
}

fn describe(exit: &Exit) -> String {
    let how = match &exit.how {
        ExitKind::Code(code) => format!("the sandbox exited with code {code}"),
        ExitKind::Signal { out_of_memory: true, .. } => {
            "the kernel killed the sandbox at its memory limit".to_owned()
        }
        ExitKind::Signal { number, .. } => format!("the sandbox was ended by signal {number}"),
        ExitKind::NotStarted { reason, message } => format!("{reason}: {message}"),
        ExitKind::Lost { message } => message.clone(),
    };
    status::killed_for_memory(exit).map_or(how.clone(), |killed| format!("{how}; {killed}"))
}
