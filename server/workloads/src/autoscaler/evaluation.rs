//! Evaluates an autoscaler once, producing the replica count, the new status and events. The
//! reasons are the same as in Kubernetes. Pure.

use std::{collections::BTreeSet, sync::Arc};

use boss_proto::{
    autoscaling,
    ids::NodeName,
    kind::Kind,
    lifetime::unix_ms as millis,
    object::Resource,
    selector::{self, Selector},
    v1::{
        ContainerResourceMetricStatus, HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec,
        HorizontalPodAutoscalerStatus, HpaScalingRules, MetricSpec, MetricStatus,
        ResourceMetricStatus,
    },
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    conditions::{self, DesiredCondition},
    events::EventType,
};
use boss_server_objects::pods::is_active;

use super::{
    behavior::{History, Normalized, Proposal},
    replicas::{Metric, MetricError, ObservedState, Tolerance},
    usage::Samples,
};

const ABLE_TO_SCALE: &str = "AbleToScale";
const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";
const TOLERANCE_DEFAULT: f64 = 0.1;

#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pub(super) view: &'a View,
    /// The autoscaler.
    pub(super) record: &'a Record,
    pub(super) samples: &'a Samples,
    pub(super) now_ms: u64,
}

pub(super) struct Evaluation {
    stored: HorizontalPodAutoscaler,
    status: HorizontalPodAutoscalerStatus,
    now_ms: u64,
    /// If set, [`Evaluation::finish_rescale`] must follow.
    pub(super) rescale: Option<Rescale>,
    pub(super) events: Vec<(EventType, &'static str, String)>,
}

#[derive(Clone)]
pub(super) struct Rescale {
    pub(super) target: Arc<Record>,
    pub(super) replicas: u32,
    reason: String,
}

/// Returns the nodes whose usage the autoscaler needs.
pub(super) fn target_nodes(view: &View, record: &Record) -> BTreeSet<NodeName> {
    let target = active_spec(record)
        .and_then(|spec| view.get(&autoscaling::target(&record.key.namespace, spec)?));
    let pods = target.map(|target| pods_of(view, target)).unwrap_or_default();
    pods.into_iter().filter_map(Record::bound_to).collect()
}

fn active_spec(record: &Record) -> Option<&HorizontalPodAutoscalerSpec> {
    HorizontalPodAutoscaler::from_object(&record.object)?.spec.as_ref().filter(|spec| spec.active)
}

fn pods_of<'v>(view: &'v View, target: &Record) -> Vec<&'v Record> {
    let Some(labels) = selector::of_workload(target.object.selector()) else { return Vec::new() };
    let selector = Selector { labels, ..Selector::default() };
    let candidates = view.candidates(Kind::Pod, Some(&target.key.namespace), &selector, None);
    candidates
        .filter(|pod| is_active(pod) && pod.matches_label_selector(&selector.labels))
        .filter(|pod| {
            pod.is_pod_matching(|pod| pod.labels.get(boss_proto::snapshots::DETACHED).is_none())
        })
        .map(|pod| &**pod)
        .collect()
}

impl Evaluation {
    pub(super) fn run(input: Input<'_>, history: &mut History) -> Option<Self> {
        let stored = HorizontalPodAutoscaler::from_object(&input.record.object)?.clone();
        let mut status = stored.status.clone().unwrap_or_default();
        status.observed_generation = input.record.metadata().generation;
        status.current_metrics.clear();
        let now_ms = input.now_ms;
        let mut new = Self { stored, status, now_ms, rescale: None, events: Vec::new() };
        match active_spec(input.record) {
            Some(spec) => new.evaluate(input, spec, history),
            None => {
                let message = "an earlier release stored this autoscaler without effect: apply it \
                               again to activate it";
                new.set_condition(SCALING_ACTIVE, false, "NotActivated", message);
            }
        }
        Some(new)
    }

    /// Records the outcome of the scale write.
    pub(super) fn finish_rescale(&mut self, error: Option<String>, history: &mut History) {
        let Some(Rescale { replicas, reason, .. }) = self.rescale.take() else { return };
        let message = format!("new size: {replicas}; reason: {reason}");
        if let Some(error) = error {
            self.set_condition(ABLE_TO_SCALE, false, "FailedUpdateScale", &error);
            let message = format!("{message}; error: {error}");
            return self.events.push((EventType::Warning, "FailedRescale", message));
        }
        history.record_change(self.status.current_replicas, replicas, self.now_ms);
        self.status.desired_replicas = replicas;
        self.status.last_scale_time = Some(conditions::timestamp(self.now_ms));
        self.set_condition(
            ABLE_TO_SCALE,
            true,
            "SucceededRescale",
            &format!("the target was scaled to {replicas}"),
        );
        self.events.push((EventType::Normal, "SuccessfulRescale", message));
    }

    /// Returns the autoscaler with its new status; `None` if that is unchanged.
    pub(super) fn into_updated(self) -> Option<HorizontalPodAutoscaler> {
        let status = Some(self.status);
        (status != self.stored.status).then_some(HorizontalPodAutoscaler { status, ..self.stored })
    }

    fn evaluate(
        &mut self,
        input: Input<'_>,
        spec: &HorizontalPodAutoscalerSpec,
        history: &mut History,
    ) {
        let Some(target) = self.find_target(input, spec) else { return };
        let current = target.object.replicas().unwrap_or(1);
        (self.status.current_replicas, self.status.desired_replicas) = (current, current);
        self.set_condition(ABLE_TO_SCALE, true, "SucceededGetScale", "the target's scale was read");
        if current == 0 {
            return self.set_condition(
                SCALING_ACTIVE,
                false,
                "ScalingDisabled",
                "the target has no replicas",
            );
        }
        history.start(current, self.status.last_scale_time.as_ref().map(millis), self.now_ms);
        let min = autoscaling::min_replicas(spec);
        let (replicas, reason) = if current > spec.max_replicas {
            (spec.max_replicas, "the replicas are above spec.maxReplicas".to_owned())
        } else if current < min {
            (min, "the replicas are below spec.minReplicas".to_owned())
        } else {
            let Some((desired, name)) = self.read_metrics(input, spec, target) else { return };
            let proposal = Proposal { current, desired, now_ms: self.now_ms };
            let normalized = history.normalize(spec, proposal);
            self.set_limit_conditions(normalized);
            let reason = if normalized.replicas > current {
                format!("{name} above target")
            } else {
                "all metrics below target".to_owned()
            };
            (normalized.replicas, reason)
        };
        self.rescale =
            (replicas != current).then(|| Rescale { target: Arc::clone(target), replicas, reason });
    }

    fn find_target<'v>(
        &mut self,
        Input { view, record, .. }: Input<'v>,
        spec: &HorizontalPodAutoscalerSpec,
    ) -> Option<&'v Arc<Record>> {
        let namespace = &record.key.namespace;
        let key = autoscaling::target(namespace, spec);
        let Some(target) = key.as_ref().and_then(|key| view.get(key)) else {
            let message = key.map_or_else(
                || "spec.scaleTargetRef must name a Deployment, ReplicaSet or StatefulSet".into(),
                |key| format!("{key} does not exist"),
            );
            self.fail(ABLE_TO_SCALE, "FailedGetScale", message);
            return None;
        };
        let mut others = view.list(Kind::HorizontalPodAutoscaler, Some(namespace));
        let conflicting = others.find(|other| {
            let target = active_spec(other).and_then(|spec| autoscaling::target(namespace, spec));
            other.key != record.key && target == key
        });
        if let Some(conflicting) = conflicting {
            let message = format!("{} scales the same target: delete one of them", conflicting.key);
            self.fail(SCALING_ACTIVE, "AmbiguousSelector", message);
            return None;
        }
        Some(target)
    }

    /// Returns the largest replica count that any metric calls for, with that metric's name. A
    /// metric without a value prevents scaling down.
    fn read_metrics(
        &mut self,
        Input { view, samples, now_ms, .. }: Input<'_>,
        spec: &HorizontalPodAutoscalerSpec,
        target: &Record,
    ) -> Option<(u32, String)> {
        let pods = pods_of(view, target);
        let replicas = self.status.current_replicas;
        let observed =
            ObservedState { pods: &pods, samples, replicas, tolerance: tolerance(spec), now_ms };
        let mut proposals = Vec::new();
        let mut first_failure = None;
        for metric in autoscaling::metrics(spec) {
            match read_metric(&metric, observed) {
                Ok((proposal, status)) => {
                    proposals.push(proposal);
                    self.status.current_metrics.push(status);
                }
                Err(error) => {
                    let reason = failure_reason(&metric);
                    self.events.push((EventType::Warning, reason, error.to_string()));
                    first_failure.get_or_insert((reason, error));
                    self.status.current_metrics.push(MetricStatus::default());
                }
            }
        }
        let best = proposals.into_iter().max();
        let best = best.filter(|(desired, _)| first_failure.is_none() || *desired >= replicas);
        if let Some((_, name)) = &best {
            self.set_condition(
                SCALING_ACTIVE,
                true,
                "ValidMetricFound",
                &format!("the replicas follow {name}"),
            );
        } else if let Some((reason, error)) = first_failure {
            self.set_condition(SCALING_ACTIVE, false, reason, &error.to_string());
        }
        best
    }

    fn set_limit_conditions(
        &mut self,
        Normalized { stabilized_reason, limited_reason, .. }: Normalized,
    ) {
        match stabilized_reason {
            Some(reason) => self.set_condition(
                ABLE_TO_SCALE,
                true,
                reason,
                "waiting for the stabilization window",
            ),
            None => self.set_condition(
                ABLE_TO_SCALE,
                true,
                "ReadyForNewScale",
                "no stabilization window applies",
            ),
        }
        match limited_reason {
            Some(reason) => {
                let message = "minReplicas, maxReplicas or a scaling policy limits the replicas";
                self.set_condition(SCALING_LIMITED, true, reason, message);
            }
            None => {
                self.set_condition(SCALING_LIMITED, false, "DesiredWithinRange", "no limit applies")
            }
        }
    }

    fn fail(&mut self, condition: &str, reason: &'static str, message: String) {
        self.set_condition(condition, false, reason, &message);
        self.events.push((EventType::Warning, reason, message));
    }

    fn set_condition(&mut self, r#type: &str, is_true: bool, reason: &str, message: &str) {
        let status = if is_true { "True" } else { "False" };
        let conditions = &mut self.status.conditions;
        // A condition may be set several times in one evaluation. Reset it first, so that only the
        // difference from the stored one counts.
        let mut stored = self.stored.status.iter().flat_map(|status| &status.conditions);
        let stored = stored.find(|condition| condition.r#type == r#type);
        if let Some((stored, current)) =
            stored.zip(conditions.iter_mut().find(|condition| condition.r#type == r#type))
        {
            current.clone_from(stored);
        }
        let desired = DesiredCondition { r#type, status, reason, message };
        conditions::set(conditions, desired, self.status.observed_generation, self.now_ms);
    }
}

/// Returns the replica count with the metric's name, and the metric's status.
fn read_metric(
    spec: &MetricSpec,
    observed: ObservedState<'_>,
) -> Result<((u32, String), MetricStatus), MetricError> {
    let (name, container, target) = match (&spec.resource, &spec.container_resource) {
        (Some(source), _) => (&source.name, None, &source.target),
        (None, Some(source)) => (&source.name, Some(&*source.container), &source.target),
        (None, None) => return Err(MetricError::Type(spec.r#type.clone())),
    };
    let metric = Metric { name, container, target: target.clone().unwrap_or_default() };
    let (replicas, current) = metric.replicas(observed)?;
    let mut status = MetricStatus { r#type: spec.r#type.clone(), ..MetricStatus::default() };
    let name = name.clone();
    let current = Some(current);
    let proposal = (replicas, format!("{name} usage"));
    match container.map(str::to_owned) {
        None => status.resource = Some(ResourceMetricStatus { name, current }),
        Some(container) => {
            status.container_resource =
                Some(ContainerResourceMetricStatus { name, current, container });
        }
    }
    Ok((proposal, status))
}

fn failure_reason(metric: &MetricSpec) -> &'static str {
    match metric.r#type.as_str() {
        "Resource" => "FailedGetResourceMetric",
        "ContainerResource" => "FailedGetContainerResourceMetric",
        "Pods" => "FailedGetPodsMetric",
        "Object" => "FailedGetObjectMetric",
        _ => "FailedGetExternalMetric",
    }
}

fn tolerance(spec: &HorizontalPodAutoscalerSpec) -> Tolerance {
    let behavior = spec.behavior.clone().unwrap_or_default();
    let tolerance_of = |rules: Option<HpaScalingRules>| {
        rules.and_then(|rules| autoscaling::quantity(&rules.tolerance)).unwrap_or(TOLERANCE_DEFAULT)
    };
    Tolerance { down: tolerance_of(behavior.scale_down), up: tolerance_of(behavior.scale_up) }
}
