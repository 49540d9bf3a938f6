//! The providers of this node and what they last said of themselves.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use boss_proto::{
    annotations,
    features::Feature,
    intent::{NetworkMode, Reason},
    v1,
};
use boss_sandbox::SandboxId;
use tokio::sync::Mutex;

use crate::{
    agent::intent::{self, Refusal},
    network::Networks,
    runtime::{Error, Runtime, WaitReason, absent},
};

/// All of them. Clones share the reports.
#[derive(Clone)]
pub struct Providers {
    runtimes: Vec<Arc<dyn Runtime>>,
    /// None on a node without pod networks.
    networks: Option<Networks>,
    reports: Arc<RwLock<Vec<v1::Provider>>>,
    trials: Arc<Trials>,
}

/// Trial runs of the providers, one at a time.
#[derive(Default)]
struct Trials {
    begun: AtomicU64,
    /// The number and the result of each provider's latest trial.
    latest: Mutex<BTreeMap<&'static str, (u64, v1::Provider)>>,
}

impl Providers {
    /// Those that this build can drive; nothing is known of them before the first probe.
    #[must_use]
    pub fn new(runtimes: Vec<Arc<dyn Runtime>>, networks: Option<Networks>) -> Self {
        Self { runtimes, networks, reports: Arc::default(), trials: Arc::default() }
    }

    /// Those that this build can drive.
    #[must_use]
    pub fn runtimes(&self) -> &[Arc<dyn Runtime>] {
        &self.runtimes
    }

    /// Asks each, also for the classes that this build cannot run.
    pub async fn probe(&self) {
        let mut reports = Vec::new();
        for runtime in &self.runtimes {
            reports.push(self.trial(&**runtime).await);
        }
        let has_provider =
            |class: &String| self.runtimes.iter().any(|it| it.class().as_str() == class);
        reports.extend(
            absent::probe_all().into_iter().filter(|it| !it.classes.iter().any(has_provider)),
        );
        for report in reports.iter().filter(|report| !report.healthy) {
            tracing::debug!(
                provider = report.name,
                reason = report.reason,
                "provider is not healthy"
            );
        }
        *self.reports.write().expect("no holder panics") = reports;
    }

    /// Asks those again that were not healthy: what a machine lacks for a moment keeps it out of use for a moment.
    pub async fn probe_sick(&self) {
        for runtime in &self.runtimes {
            let known = self.reports().into_iter().find(|report| report.name == runtime.name());
            let Some(known) = known else { continue };
            let latest = self.trials.latest.lock().await.get(runtime.name()).cloned();
            if !known.healthy {
                self.store(self.trial(&**runtime).await);
            } else if latest.is_some_and(|(_, it)| it.network_modes != known.network_modes) {
                // The provider goes by its latest trial of the network, which may have failed by chance.
                self.trial(&**runtime).await;
            }
        }
    }

    /// Asks the provider of a waiting pod whether it can run the pod by now.
    pub(crate) async fn probe_for(&self, pod: &v1::Pod) {
        let Some(spec) = &pod.spec else { return };
        let class = intent::class(spec).ok();
        let is_candidate =
            |it: &&Arc<dyn Runtime>| Some(it.class()) == class && is_allowed(pod, it.name());
        for runtime in self.runtimes.iter().filter(is_candidate) {
            if self.choose(pod).is_ok() {
                return;
            }
            let fresh = self.trial(&**runtime).await;
            if intent::check_provider(spec, &fresh).is_ok() {
                self.store(fresh);
            }
        }
    }

    /// Gives a failed start the reason `ProviderUnavailable` if the node is at fault, which it is when a trial sandbox fails, too.
    /// Error codes cannot tell: a pod can cause nearly each of them with its own mounts, user, ports and limits.
    pub(crate) async fn blame(&self, runtime: &dyn Runtime, id: &SandboxId, error: Error) -> Error {
        match error {
            Error::Sandbox { reason, message } => {
                let is_of_pod = reason == Reason::InvalidSpec
                    || runtime
                        .inspect(id)
                        .is_ok_and(|it| it.exit.is_some_and(|exit| exit.program.is_some()))
                    || self.trial(runtime).await.healthy;
                let reason = if is_of_pod { reason } else { Reason::ProviderUnavailable };
                Error::Sandbox { reason, message }
            }
            Error::NotYet(lack) if lack.reason == Reason::NetworkUnavailable => {
                let modes = self.trial(runtime).await.network_modes;
                let is_of_pod = modes.iter().any(|mode| mode == NetworkMode::Nat.as_str());
                let reason = if is_of_pod { lack.reason } else { Reason::ProviderUnavailable };
                Error::NotYet(WaitReason { reason, ..lack })
            }
            Error::NotYet(_) | Error::Broken(_) => error,
        }
    }

    /// The result of a trial that began after this call. Callers that wait together share one.
    async fn trial(&self, runtime: &dyn Runtime) -> v1::Provider {
        let before = self.trials.begun.load(Ordering::SeqCst);
        let mut latest = self.trials.latest.lock().await;
        if let Some((_, report)) = latest.get(runtime.name()).filter(|(number, _)| *number > before)
        {
            return report.clone();
        }
        let number = self.trials.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let mut report = runtime.probe().await;
        self.check_nat(&mut report).await;
        // The engine does it for every provider that keeps the files of stopped pods.
        if report.features.iter().any(|feature| feature == Feature::Stop.as_str()) {
            report.features.push(Feature::Restart.to_string());
        }
        // The pod network does it for every provider that uses it.
        if report.network_modes.iter().any(|mode| mode == NetworkMode::Nat.as_str()) {
            report.features.push(Feature::NetworkPolicy.to_string());
        }
        latest.insert(runtime.name(), (number, report.clone()));
        report
    }

    /// Pod networks are the node's, so a provider has the mode `nat` only while a trial of them succeeds.
    async fn check_nat(&self, report: &mut v1::Provider) {
        let is_nat = |mode: &String| mode == NetworkMode::Nat.as_str();
        if let Some(networks) =
            self.networks.as_ref().filter(|_| report.network_modes.iter().any(is_nat))
        {
            networks.probe().await;
            let Some(obstacle) = networks.obstacle() else { return };
            if report.healthy {
                report.reason = format!("no network mode nat: {obstacle}");
            }
        }
        report.network_modes.retain(|mode| !is_nat(mode));
    }

    fn store(&self, fresh: v1::Provider) {
        let mut reports = self.reports.write().expect("no holder panics");
        if let Some(report) = reports.iter_mut().find(|report| report.name == fresh.name) {
            if fresh.healthy && !report.healthy {
                tracing::info!(provider = fresh.name, "provider is healthy again");
            }
            *report = fresh;
        }
    }

    /// What they last said.
    #[must_use]
    pub fn reports(&self) -> Vec<v1::Provider> {
        self.reports.read().expect("no holder panics").clone()
    }

    /// The provider that the pod is bound to, if it can run the pod. Asked again just before each start: what was true at binding
    /// may not be any more.
    pub fn choose(&self, pod: &v1::Pod) -> Result<Arc<dyn Runtime>, Refusal> {
        let none = v1::PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&none);
        let class = intent::class(spec)?;
        let reports = self.reports();
        let is_candidate = |report: &&v1::Provider| {
            report.classes.iter().any(|found| found == class.as_str())
                && is_allowed(pod, &report.name)
        };
        let message = match bound_provider(pod) {
            Some(name) => format!(
                "the pod is bound to provider {name}, which this node does not have for class {class}"
            ),
            None => format!("this node has no provider for class {class}"),
        };
        let mut refusal = Refusal { reason: Reason::ProviderUnavailable, message };
        for report in reports.iter().filter(is_candidate) {
            match (intent::check_provider(spec, report), self.runtime(&report.name)) {
                (Ok(()), Some(runtime)) => return Ok(runtime),
                (Ok(()), None) => {}
                (Err(problem), _) => refusal = problem,
            }
        }
        Err(refusal)
    }

    fn runtime(&self, name: &str) -> Option<Arc<dyn Runtime>> {
        self.runtimes.iter().find(|runtime| runtime.name() == name).cloned()
    }
}

fn bound_provider(pod: &v1::Pod) -> Option<&str> {
    let name = pod.metadata.as_ref()?.annotations.get(annotations::PROVIDER)?;
    Some(name.as_str()).filter(|name| !name.is_empty())
}

/// No provider stands in for the one in the binding: it may isolate less.
fn is_allowed(pod: &v1::Pod, provider: &str) -> bool {
    bound_provider(pod).is_none_or(|bound| bound == provider)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake::FakeRuntime;

    #[tokio::test]
    async fn a_provider_that_was_sick_for_a_moment_is_used_once_it_is_well() {
        let fake = Arc::new(FakeRuntime::default());
        fake.fail_next_probe();
        let providers = Providers::new(vec![fake], None);
        providers.probe().await;
        let healthy = || {
            providers
                .reports()
                .iter()
                .find(|report| report.name == "fake")
                .map(|report| report.healthy)
        };
        assert_eq!(healthy(), Some(false));
        providers.probe_sick().await;
        assert_eq!(healthy(), Some(true));
    }
}
