//! The providers of this node and their latest health reports. A provider's health is determined by
//! a self-test, which runs a trial sandbox.

mod start_limits;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_node_network::Networks;
use boss_node_runtime::{Error, Runtime, WaitReason, disabled, registry};
use boss_node_services::intent::{self, Refusal};
use boss_proto::{
    annotations,
    features::Feature,
    intent::{NetworkMode, Reason},
    v1,
};
use boss_sandbox::SandboxId;
use tokio::sync::{Mutex, Notify, SemaphorePermit};

use self::start_limits::StartLimits;

/// The reason reported for a provider until its first self-test has finished.
const STARTING: &str = "the first self-test is still running";

/// The set of providers. Clones share the reports.
#[derive(Clone)]
pub struct Providers {
    runtimes: Vec<Arc<dyn Runtime>>,
    /// `None` on a node without pod networks.
    networks: Option<Networks>,
    reports: Arc<RwLock<Vec<v1::Provider>>>,
    self_tests: Arc<BTreeMap<String, SelfTests>>,
    /// Serializes the network self-test, which all providers share.
    network_test_lock: Arc<Mutex<()>>,
    changed: Arc<Notify>,
    start_limits: StartLimits,
}

/// The self-tests of one provider, which run one at a time.
#[derive(Default)]
struct SelfTests {
    started: AtomicU64,
    /// The sequence number and result of the latest self-test.
    latest: Mutex<Option<(u64, v1::Provider)>>,
    /// Whether the provider has no report of a self-test yet.
    is_starting: AtomicBool,
    /// Triggers the next check early.
    is_due: Notify,
}

impl Providers {
    /// Creates the set from the providers that this build supports. There are no reports before the
    /// first probe.
    #[must_use]
    pub fn new(runtimes: Vec<Arc<dyn Runtime>>, networks: Option<Networks>) -> Self {
        let self_tests = runtimes
            .iter()
            .map(|runtime| (runtime.description().name().to_owned(), SelfTests::default()))
            .collect();
        let self_tests = Arc::new(self_tests);
        Self {
            runtimes,
            networks,
            reports: Arc::default(),
            self_tests,
            network_test_lock: Arc::default(),
            changed: Arc::default(),
            start_limits: StartLimits::default(),
        }
    }

    /// Limits the concurrent starts of the providers with these names.
    #[must_use]
    pub fn with_start_limits(self, limits: &BTreeMap<String, u16>) -> Self {
        Self { start_limits: StartLimits::new(limits), ..self }
    }

    /// Waits until the provider may start another sandbox. Hold the result during the start.
    pub(crate) async fn start_slot(&self, runtime: &dyn Runtime) -> Option<SemaphorePermit<'_>> {
        self.start_limits.acquire(runtime.description().name()).await
    }

    /// The providers that this build supports.
    #[must_use]
    pub(crate) fn runtimes(&self) -> &[Arc<dyn Runtime>] {
        &self.runtimes
    }

    /// Probes every provider, and adds reports for the classes that this build cannot run.
    pub async fn probe(&self) {
        self.probe_only(|_| true).await;
    }

    /// Probes the built-in providers, and the others in the background: their self-tests may take
    /// seconds.
    pub async fn start(&self, tasks: &Tasks) {
        self.probe_only(registry::is_built_in).await;
        for runtime in self
            .runtimes
            .iter()
            .filter(|runtime| !registry::is_built_in(runtime.description().name()))
        {
            let providers = self.clone();
            let runtime = Arc::clone(runtime);
            let token = tasks.token();
            tasks.spawn("first self-test", OnExit::Log, async move {
                if let Some(report) =
                    token.run_until_cancelled(providers.self_test(&*runtime)).await
                {
                    providers.store(report);
                    providers.changed.notify_one();
                }
            });
        }
    }

    /// Resolves when a report may have changed. Supports only one waiter.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Whether the pod's provider has not finished its first self-test. Such a pod waits, whatever
    /// its restart policy.
    pub(crate) fn is_starting_for(&self, pod: &v1::Pod) -> bool {
        let is_bound = |report: &v1::Provider| bound_provider(pod) == Some(report.name.as_str());
        self.reports().iter().any(|report| self.is_starting(report) && is_bound(report))
    }

    /// Like [`Self::is_starting_for`], but also for a pod whose binding names no provider.
    pub(crate) fn awaits_self_test(&self, pod: &v1::Pod) -> bool {
        self.reports()
            .iter()
            .any(|report| self.is_starting(report) && is_allowed(pod, &report.name))
    }

    fn is_starting(&self, report: &v1::Provider) -> bool {
        let tests = self.self_tests.get(&report.name);
        tests.is_some_and(|tests| tests.is_starting.load(Ordering::SeqCst))
    }

    async fn probe_only(&self, should_probe: fn(&str) -> bool) {
        let mut reports = Vec::new();
        for runtime in &self.runtimes {
            let name = runtime.description().name();
            self.self_tests[name].is_starting.store(!should_probe(name), Ordering::SeqCst);
            reports.push(if should_probe(name) {
                self.self_test(&**runtime).await
            } else {
                runtime
                    .description()
                    .report(v1::Provider { reason: STARTING.to_owned(), ..v1::Provider::default() })
            });
        }
        let has_provider = |class: &String| {
            self.runtimes.iter().any(|runtime| runtime.description().class().as_str() == class)
        };
        reports.extend(
            disabled::probe_all()
                .into_iter()
                .filter(|report| !report.classes.iter().any(has_provider)),
        );
        for report in reports.iter().filter(|report| !report.healthy) {
            tracing::debug!(
                provider = report.name,
                reason = report.reason,
                "provider is not healthy"
            );
        }
        *self.reports.write().expect("the lock is not poisoned") = reports;
    }

    /// Checks the providers at this interval, each independently: the self-test of an unresponsive
    /// back end takes minutes.
    pub async fn run_checks(&self, interval: Duration) {
        let checks =
            self.runtimes.iter().map(|runtime| self.check_periodically(&**runtime, interval));
        futures_util::future::join_all(checks).await;
    }

    async fn check_periodically(&self, runtime: &dyn Runtime, interval: Duration) {
        loop {
            let is_due = self.self_tests[runtime.description().name()].is_due.notified();
            let _ = tokio::time::timeout(interval, is_due).await;
            self.check(runtime).await;
        }
    }

    /// Triggers an immediate check of all providers.
    pub fn trigger_checks(&self) {
        self.self_tests.values().for_each(|tests| tests.is_due.notify_one());
    }

    /// Repeats the self-test of a provider that is unhealthy, or whose back end has failed since
    /// its last report, so that the scheduler avoids it.
    async fn check(&self, runtime: &dyn Runtime) {
        let published =
            self.reports().into_iter().find(|report| report.name == runtime.description().name());
        let Some(published) = published.filter(|report| !self.is_starting(report)) else { return };
        let latest = self.self_tests[runtime.description().name()].latest.lock().await.clone();
        let Some((_, latest)) = latest else { return };
        if !published.healthy
            || runtime.is_trial_due()
            || (!latest.healthy && !registry::is_built_in(runtime.description().name()))
        {
            self.store(self.self_test(runtime).await);
            self.changed.notify_one();
        } else if latest.network_modes != published.network_modes {
            // The latest network self-test, which the provider's report depends on, may have failed
            // transiently.
            self.self_test(runtime).await;
        }
    }

    /// Probes the provider of a waiting pod to see whether it can run the pod now.
    pub(crate) async fn probe_for(&self, pod: &v1::Pod) {
        let Some(spec) = &pod.spec else { return };
        let class = intent::class(spec).ok();
        let is_candidate = |runtime: &&Arc<dyn Runtime>| {
            Some(runtime.description().class()) == class
                && is_allowed(pod, runtime.description().name())
        };
        for runtime in self.runtimes.iter().filter(is_candidate) {
            if self.choose(pod).is_ok() || self.is_starting_for(pod) {
                return;
            }
            let new_report = self.self_test(&**runtime).await;
            if intent::check_provider(spec, &new_report).is_ok() {
                self.store(new_report);
            }
        }
    }

    /// Gives a failed start the reason `ProviderUnavailable` if the node is at fault, which is the
    /// case if a self-test fails too. Error codes are not enough: a pod can cause nearly all of
    /// them with its own mounts, user, ports and limits.
    pub(crate) async fn classify_failure(
        &self,
        runtime: &dyn Runtime,
        id: &SandboxId,
        error: Error,
    ) -> Error {
        match error {
            Error::Sandbox { reason, message } => {
                let is_pod_fault = reason == Reason::InvalidSpec
                    || runtime
                        .inspect(id)
                        .is_ok_and(|record| record.exit.is_some_and(|exit| exit.program.is_some()))
                    || self.self_test(runtime).await.healthy;
                if !is_pod_fault {
                    self.self_tests[runtime.description().name()].is_due.notify_one();
                }
                let reason = if is_pod_fault { reason } else { Reason::ProviderUnavailable };
                Error::Sandbox { reason, message }
            }
            Error::Waiting(wait) if wait.reason == Reason::NetworkUnavailable => {
                let modes = self.self_test(runtime).await.network_modes;
                let is_pod_fault = modes.iter().any(|mode| mode == NetworkMode::Nat.as_str());
                let reason = if is_pod_fault { wait.reason } else { Reason::ProviderUnavailable };
                Error::Waiting(WaitReason { reason, ..wait })
            }
            Error::Waiting(_) | Error::Broken(_) => error,
        }
    }

    /// Returns the result of a self-test that started after this call. Concurrent callers share
    /// one.
    async fn self_test(&self, runtime: &dyn Runtime) -> v1::Provider {
        let tests = &self.self_tests[runtime.description().name()];
        let started_before = tests.started.load(Ordering::SeqCst);
        let mut latest = tests.latest.lock().await;
        if let Some((_, report)) = latest.as_ref().filter(|(number, _)| *number > started_before) {
            return report.clone();
        }
        let number = tests.started.fetch_add(1, Ordering::SeqCst) + 1;
        let mut report = runtime.probe().await;
        self.check_nat(&mut report).await;
        // The engine implements restarts for every provider that keeps the files of stopped pods.
        if report.features.iter().any(|feature| feature == Feature::Stop.as_str()) {
            report.features.push(Feature::Restart.to_string());
        }
        // The engine pulls the images of every provider. Admission refuses classes without images.
        report.features.push(Feature::ImageSignatures.to_string());
        // The pod network enforces policies for every provider that uses it.
        if report.network_modes.iter().any(|mode| mode == NetworkMode::Nat.as_str()) {
            report.features.push(Feature::NetworkPolicy.to_string());
            report.features.push(Feature::NetworkEncryption.to_string());
            report.features.push(Feature::NetworkGroups.to_string());
        }
        *latest = Some((number, report.clone()));
        report
    }

    /// Pod networks belong to the node, so a provider offers the mode `nat` only while their
    /// self-test succeeds.
    async fn check_nat(&self, report: &mut v1::Provider) {
        let is_nat = |mode: &String| mode == NetworkMode::Nat.as_str();
        if let Some(networks) =
            self.networks.as_ref().filter(|_| report.network_modes.iter().any(is_nat))
        {
            let guard = self.network_test_lock.lock().await;
            networks.probe().await;
            drop(guard);
            let Some(reason) = networks.unavailable_reason() else {
                return networks.remove_unsupported_proxy_features(&mut report.features);
            };
            if report.healthy {
                report.reason = format!("no network mode nat: {reason}");
            }
        }
        report.network_modes.retain(|mode| !is_nat(mode));
    }

    fn store(&self, new_report: v1::Provider) {
        let mut reports = self.reports.write().expect("the lock is not poisoned");
        if let Some(report) = reports.iter_mut().find(|report| report.name == new_report.name) {
            if new_report.healthy && !report.healthy {
                tracing::info!(provider = new_report.name, "provider is healthy");
            }
            if let Some(tests) = self.self_tests.get(&new_report.name) {
                tests.is_starting.store(false, Ordering::SeqCst);
            }
            *report = new_report;
        }
    }

    /// The latest reports.
    #[must_use]
    pub fn reports(&self) -> Vec<v1::Provider> {
        self.reports.read().expect("the lock is not poisoned").clone()
    }

    /// Returns the provider that the pod is bound to, if it can run the pod. Called again before
    /// each start, since conditions may have changed since binding.
    pub(crate) fn choose(&self, pod: &v1::Pod) -> Result<Arc<dyn Runtime>, Refusal> {
        let default_spec = v1::PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default_spec);
        let class = intent::class(spec)?;
        let reports = self.reports();
        let is_candidate = |report: &&v1::Provider| {
            report
                .classes
                .iter()
                .chain(&report.handler_classes)
                .any(|offered| offered == class.as_str())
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
        self.runtimes.iter().find(|runtime| runtime.description().name() == name).cloned()
    }
}

fn bound_provider(pod: &v1::Pod) -> Option<&str> {
    let name = pod.metadata.as_ref()?.annotations.get(annotations::PROVIDER)?;
    Some(name.as_str()).filter(|name| !name.is_empty())
}

/// No other provider may replace the one in the binding: it may offer weaker isolation.
fn is_allowed(pod: &v1::Pod, provider: &str) -> bool {
    bound_provider(pod).is_none_or(|bound| bound == provider)
}

#[cfg(test)]
mod tests {
    use boss_node_runtime::fake::FakeRuntime;

    use super::*;

    #[tokio::test]
    async fn a_provider_that_was_briefly_unhealthy_is_used_once_it_recovers() {
        let fake = Arc::new(FakeRuntime::default());
        fake.fail_next_probe();
        let providers = Providers::new(vec![fake.clone()], None);
        providers.probe().await;
        let healthy = || {
            providers
                .reports()
                .iter()
                .find(|report| report.name == "fake")
                .map(|report| report.healthy)
        };
        assert_eq!(healthy(), Some(false));
        providers.check(&*fake).await;
        assert_eq!(healthy(), Some(true));
    }

    #[tokio::test]
    async fn a_failing_backend_is_reported_while_another_self_test_hangs() {
        let [hangs, fails] = ["hangs", "fails"].map(|name| Arc::new(FakeRuntime::with_name(name)));
        hangs.set_broken(true);
        let providers = Providers::new(vec![hangs.clone(), fails.clone()], None);
        providers.probe().await;
        let _running = providers.self_tests["hangs"].latest.lock().await;
        providers.trigger_checks();
        fails.set_broken(true);
        let id = SandboxId { uid: "u".to_owned(), attempt: 1 };
        providers
            .classify_failure(&*fails, &id, Error::sandbox(Reason::StartFailed, "no socket"))
            .await;
        tokio::select! {
            () = providers.run_checks(Duration::from_secs(3_600)) => panic!("the check loop exited"),
            () = providers.changed() => {}
        }
        assert!(providers.reports().iter().any(|report| report.name == "fails" && !report.healthy));
    }

    #[tokio::test]
    async fn a_pod_awaits_the_first_self_test_only_until_it_has_a_result() {
        let fake = Arc::new(FakeRuntime::default());
        fake.fail_next_probe();
        let providers = Providers::new(vec![fake.clone()], None);
        providers.probe_only(|_| false).await;
        assert!(providers.awaits_self_test(&v1::Pod::default()));
        providers.probe().await;
        assert!(!providers.awaits_self_test(&v1::Pod::default()));
    }
}
