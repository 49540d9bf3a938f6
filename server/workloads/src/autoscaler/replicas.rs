//! Computes the replica count that one metric calls for, with Kubernetes' algorithm. Pure.

use boss_proto::{
    autoscaling,
    intent::PodPhase,
    lifetime::unix_ms as millis,
    quantity::{Bytes, MilliCpu},
    v1::{MetricTarget, MetricValueStatus, Pod, Resources},
};
use boss_raft_state::{
    Record,
    feasible::ResourceAmounts,
    summary::{is_ready, ready_since_ms},
};

use super::usage::Samples;

/// The period after a pod's start in which its CPU usage counts only if it was ready throughout the
/// sample.
const CPU_INITIALIZATION_MS: u64 = 300_000;
/// A pod whose readiness last changed this soon after its start has never been ready.
const INITIAL_READINESS_MS: u64 = 30_000;
/// The sample window assumed for older agents, which do not report one.
const WINDOW_MS_DEFAULT: u32 = 1_000;

/// A measured resource. Amounts are in millicores or bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Cpu,
    Memory,
}

/// The reason why a metric has no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum MetricError {
    #[error("there is no metrics API for metrics of type {0}: use Resource or ContainerResource")]
    Type(String),
    #[error("nodes do not measure {0:?}: use cpu or memory")]
    Resource(String),
    #[error("the target has no pods")]
    NoPods,
    #[error("no metrics were received for any ready pod")]
    NoMetrics,
    #[error("missing request for {resource} in pod {pod}: set it for each container")]
    NoRequest { resource: String, pod: String },
}

/// The fractions by which usage may be below or above its target without causing a change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tolerance {
    pub(super) down: f64,
    pub(super) up: f64,
}

/// A metric of type Resource or, if it has a container, ContainerResource.
pub(super) struct Metric<'a> {
    pub(super) name: &'a str,
    pub(super) container: Option<&'a str>,
    pub(super) target: MetricTarget,
}

/// The observed state of the workload.
#[derive(Clone, Copy)]
pub(super) struct ObservedState<'a> {
    pub(super) pods: &'a [&'a Record],
    pub(super) samples: &'a Samples,
    pub(super) replicas: u32,
    pub(super) tolerance: Tolerance,
    pub(super) now_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PodMetric {
    Ready(u64),
    Unready,
    Missing,
}

/// Totals over a set of pods.
#[derive(Debug, Clone, Copy, Default)]
struct Total {
    pods: u32,
    usage: u64,
    requests: u64,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    Percent(u32),
    Average(u64),
}

impl Metric<'_> {
    /// Returns the replica count, and the metric's value over the ready pods.
    pub(super) fn replicas(
        &self,
        observed: ObservedState<'_>,
    ) -> Result<(u32, MetricValueStatus), MetricError> {
        let resource = match self.name {
            "cpu" => Resource::Cpu,
            "memory" => Resource::Memory,
            other => return Err(MetricError::Resource(other.to_owned())),
        };
        if observed.pods.is_empty() {
            return Err(MetricError::NoPods);
        }
        let target = Target::new(&self.target, resource);
        let mut pod_metrics = Vec::new();
        for (record, pod) in
            observed.pods.iter().filter_map(|record| Some((*record, record.pod()?)))
        {
            let request = match target {
                Target::Average(_) => 0,
                Target::Percent(_) => self.request(pod, resource).ok_or_else(|| {
                    let resource = self.name.to_owned();
                    let pod = record.key.name.clone();
                    MetricError::NoRequest { resource, pod }
                })?,
            };
            pod_metrics.push((self.read(record, pod, resource, observed), request));
        }
        let ready = Total::new(&pod_metrics, |pod_metric, _| match pod_metric {
            PodMetric::Ready(usage) => Some(usage),
            PodMetric::Unready | PodMetric::Missing => None,
        });
        if ready.pods == 0 {
            return Err(MetricError::NoMetrics);
        }
        let average_value = match resource {
            Resource::Cpu => MilliCpu(ready.average()).to_string(),
            Resource::Memory => Bytes(ready.average()).to_string(),
        };
        let average_utilization = matches!(target, Target::Percent(_)).then(|| ready.percent());
        let replicas = propose(&pod_metrics, ready, target, observed);
        Ok((replicas, MetricValueStatus { average_value, average_utilization }))
    }

    fn read(
        &self,
        record: &Record,
        pod: &Pod,
        resource: Resource,
        observed: ObservedState<'_>,
    ) -> PodMetric {
        if PodPhase::of(pod) == PodPhase::Pending {
            return PodMetric::Unready;
        }
        let Some((sample, at_ms)) = observed.samples.get(record) else { return PodMetric::Missing };
        let usage = match self.container {
            None => sample.usage,
            Some(name) => sample
                .containers
                .iter()
                .find(|container| container.name == name)
                .and_then(|container| container.usage),
        };
        let Some(usage) = usage else { return PodMetric::Missing };
        if resource == Resource::Memory {
            return PodMetric::Ready(usage.memory_bytes);
        }
        let window =
            if sample.window_millis == 0 { WINDOW_MS_DEFAULT } else { sample.window_millis };
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(millis);
        let ready_changed_ms = ready_since_ms(pod);
        let is_warming_up = started.is_none_or(|started| {
            if observed.now_ms < started + CPU_INITIALIZATION_MS {
                !is_ready(pod) || at_ms < ready_changed_ms + u64::from(window)
            } else {
                !is_ready(pod) && ready_changed_ms < started + INITIAL_READINESS_MS
            }
        });
        if is_warming_up { PodMetric::Unready } else { PodMetric::Ready(usage.cpu_millis.into()) }
    }

    /// Returns a pod's request. As in the scheduler, a limit serves as a missing request, and the
    /// pod's own request is added to those of its containers.
    fn request(&self, pod: &Pod, resource: Resource) -> Option<u64> {
        let amount = |resources: &Option<Resources>| {
            let resources = resources.as_ref()?;
            let lists =
                resources.requests.iter().chain(&resources.limits).map(ResourceAmounts::from_list);
            let mut amounts = lists.map(|amounts| match resource {
                Resource::Cpu => amounts.cpu_millis,
                Resource::Memory => amounts.memory,
            });
            amounts.find(|amount| *amount > 0)
        };
        let spec = pod.spec.as_ref()?;
        let sidecars =
            spec.init_containers.iter().filter(|container| container.restart_policy == "Always");
        let mut containers = spec.containers.iter().chain(sidecars);
        if let Some(name) = self.container {
            return amount(&containers.find(|container| container.name == name)?.resources);
        }
        let mut amounts = containers.map(|container| amount(&container.resources));
        match amount(&spec.resources) {
            Some(pod_request) => Some(amounts.flatten().fold(pod_request, u64::saturating_add)),
            None => amounts.try_fold(0, |sum: u64, amount| Some(sum.saturating_add(amount?))),
        }
    }
}

/// Computes the desired replica count. To dampen the change, unready pods and pods without metrics
/// count as idle when scaling up. Pods without metrics count as fully loaded when scaling down.
fn propose(
    pod_metrics: &[(PodMetric, u64)],
    ready: Total,
    target: Target,
    observed: ObservedState<'_>,
) -> u32 {
    let ratio = target.ratio(ready);
    let assumed = Total::new(pod_metrics, |pod_metric, request| match pod_metric {
        PodMetric::Ready(usage) => Some(usage),
        PodMetric::Unready | PodMetric::Missing if ratio > 1.0 => Some(0),
        PodMetric::Missing if ratio < 1.0 => Some(target.full_usage(request)),
        PodMetric::Unready | PodMetric::Missing => None,
    });
    let dampened = target.ratio(assumed);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    let replicas = (dampened * f64::from(assumed.pods)).ceil() as u32;
    let Tolerance { down, up } = observed.tolerance;
    let is_tolerated = (1.0 - down..=1.0 + up).contains(&dampened);
    let is_reversed = assumed.pods != ready.pods
        && if ratio > 1.0 {
            dampened < 1.0 || replicas < observed.replicas
        } else {
            dampened > 1.0 || replicas > observed.replicas
        };
    if is_tolerated || is_reversed { observed.replicas } else { replicas }
}

impl Total {
    /// Sums over the pods for which `usage` returns a value.
    fn new(
        pod_metrics: &[(PodMetric, u64)],
        usage: impl Fn(PodMetric, u64) -> Option<u64>,
    ) -> Self {
        let counted = pod_metrics
            .iter()
            .filter_map(|(pod_metric, request)| Some((usage(*pod_metric, *request)?, *request)));
        counted.fold(Self::default(), |total, (usage, request)| Self {
            pods: total.pods + 1,
            usage: total.usage.saturating_add(usage),
            requests: total.requests.saturating_add(request),
        })
    }

    fn average(self) -> u64 {
        self.usage / u64::from(self.pods.max(1))
    }

    fn percent(self) -> u32 {
        let percent = u128::from(self.usage) * 100 / u128::from(self.requests.max(1));
        percent.try_into().unwrap_or(u32::MAX)
    }
}

impl Target {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    fn new(target: &MetricTarget, resource: Resource) -> Self {
        let Some(value) = autoscaling::quantity(&target.average_value) else {
            return Self::Percent(target.average_utilization.max(1));
        };
        let unit = if resource == Resource::Cpu { 1_000.0 } else { 1.0 };
        Self::Average(((value * unit).round() as u64).max(1))
    }

    /// Returns the ratio of usage to target; above 1 if the pods use too much.
    #[expect(clippy::cast_precision_loss, reason = "a ratio needs few digits")]
    fn ratio(self, total: Total) -> f64 {
        match self {
            Self::Percent(percent) => f64::from(total.percent()) / f64::from(percent),
            Self::Average(average) => total.average() as f64 / average as f64,
        }
    }

    /// Returns the usage of a fully loaded pod.
    fn full_usage(self, request: u64) -> u64 {
        match self {
            Self::Percent(percent) => request.saturating_mul(percent.max(100).into()) / 100,
            Self::Average(average) => average,
        }
    }
}
