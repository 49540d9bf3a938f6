//! A summary of a pod that can be read without decoding it. It is derived from the object and not
//! stored.

use std::{collections::BTreeMap, net::Ipv4Addr};

use boss_proto::{
    extended_resources, hibernation,
    ids::{NodeName, Uid},
    intent::{NetworkMode, PodPhase, Reason},
    kind::Kind,
    lifetime::unix_ms,
    object::Resource,
    pools::CLAIM_ANNOTATION,
    references::{self, DEFAULT_SERVICE_ACCOUNT},
    selector::{LabelSelector, Operator},
    snapshots,
    v1::{Condition, ContainerStatus, Pod, PodSpec},
};

use super::{
    annotations,
    feasible::{ResourceAmounts, frees_cpu, is_halted, required_anti_affinity},
    record::Record,
};

/// The annotation on a pod that its Job has counted, or will never count.
pub const COUNTED_BY_JOB: &str = "boss.dev/counted-by-job";
/// The finalizer that keeps a pod until its job has counted it.
pub const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The annotation that orders pods for deletion: those with a lower cost are deleted first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The fields needed by code that scans many pods. Each field costs memory for every pod.
#[derive(Debug)]
pub struct PodSummary {
    /// `metadata.uid`.
    pub uid: Uid,
    /// The node to which the pod is bound.
    pub node: Option<NodeName>,
    /// The provider that its binding names.
    pub provider: Box<str>,
    /// `status.phase`.
    pub phase: PodPhase,
    /// Whether the pod is marked for deletion.
    pub is_terminating: bool,
    /// Whether it has scheduling gates.
    pub is_gated: bool,
    /// When it entered the queue, if it has `spec.queue`.
    pub queued_ms: Option<u64>,
    /// `spec.queue.resume`.
    pub awaits_resume: bool,
    /// `spec.hibernation.onPreemption`.
    pub hibernates_on_preemption: bool,
    /// `metadata.labels`.
    pub labels: PackedLabels,
    /// The first owner that is marked as its controller.
    pub controller: Option<Controller>,
    /// Whether it has any other owner.
    pub has_other_owners: bool,
    /// `metadata.creationTimestamp`, in milliseconds since the epoch.
    pub created_ms: u64,
    /// See [`ready_since_ms`].
    pub ready_since_ms: u64,
    /// The time at which the pod terminated. `None` if its status has none, as for a pod that never
    /// ran.
    pub ended_ms: Option<u64>,
    /// See [`is_ready`].
    pub is_ready: bool,
    /// Whether the pod is running and its Ready condition, if it has one, is true.
    pub reports_ready: bool,
    /// Whether a container was restarted.
    pub was_restarted: bool,
    /// Whether an init container was restarted.
    pub init_was_restarted: bool,
    /// Whether it has never run, because its provider is unavailable.
    pub lacks_provider: bool,
    /// Whether `status.podIp` is set.
    pub has_address: bool,
    /// `status.podIp`, while a container is running.
    pub running_address: Option<Ipv4Addr>,
    /// Whether it uses its node's network.
    pub has_host_network: bool,
    /// Whether it needs an address from its node's pod CIDR.
    pub has_own_network: bool,
    /// Whether it lists network groups.
    pub has_network_groups: bool,
    /// Whether it has an expiry or a recovery policy.
    pub has_lifetime: bool,
    /// Whether it is bound and is being reset or restored, or is unbound and replaces another pod.
    pub is_in_reset: bool,
    /// Whether it is hibernated or moving, asks to be, or was created from a StorageSnapshot.
    pub uses_hibernation: bool,
    /// Whether it runs as the service account `default`.
    pub uses_default_account: bool,
    /// Whether one of its images is a PodSnapshot.
    pub uses_snapshot: bool,
    /// Whether it was claimed from a pool.
    pub is_claimed: bool,
    /// See [`boss_proto::warm::is_warm`].
    pub is_warm: bool,
    /// Whether it has the annotation [`COUNTED_BY_JOB`].
    pub is_counted: bool,
    /// Whether it has the finalizer [`JOB_FINALIZER`].
    pub has_job_finalizer: bool,
    /// Its `pod-deletion-cost` annotation.
    pub deletion_cost: i32,
    /// `spec.priority`.
    pub priority: i32,
    /// The pod's requests, if it needs nothing else from a node. `None` with host ports, claims,
    /// extended resources or required anti-affinity, and while it is stopped or suspended.
    pub resource_only_requests: Option<ResourceAmounts>,
}

/// The owner that manages a pod.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Controller {
    /// The owner's kind, or `None` if Boss does not know it.
    pub kind: Option<Kind>,
    /// The owner's name.
    pub name: Box<str>,
    /// The owner's uid.
    pub uid: Box<str>,
}

impl PodSummary {
    /// Summarizes a pod. Returns `None` if it has no metadata.
    pub(super) fn new(pod: &Pod) -> Option<Self> {
        let metadata = pod.metadata.as_ref()?;
        let spec = pod.spec.as_ref();
        let status = pod.status.as_ref();
        let annotation = |key: &str| metadata.annotations.get(key);
        let controller = metadata.owner_references.iter().find(|owner| owner.controller);
        let restarted = |containers: &[ContainerStatus]| {
            containers.iter().any(|container| container.restart_count > 0)
        };
        let network = spec.and_then(|spec| spec.network.as_ref());
        let request = boss_proto::queue::request(pod);
        Some(Self {
            uid: Uid::new(&*metadata.uid),
            node: spec
                .map(|spec| &*spec.node_name)
                .filter(|name| !name.is_empty())
                .map(NodeName::new),
            provider: annotation(annotations::PROVIDER).map_or("", String::as_str).into(),
            phase: PodPhase::of(pod),
            is_terminating: metadata.deletion_timestamp.is_some(),
            is_gated: spec.is_some_and(|spec| !spec.scheduling_gates.is_empty()),
            queued_ms: request.map(|request| request.created_at.as_ref().map_or(0, unix_ms)),
            awaits_resume: request.is_some_and(|request| request.resume),
            hibernates_on_preemption: spec
                .and_then(|spec| spec.hibernation.as_ref())
                .is_some_and(|policy| policy.on_preemption),
            labels: PackedLabels::new(&metadata.labels),
            controller: controller.map(|owner| Controller {
                kind: owner.kind.parse().ok(),
                name: owner.name.as_str().into(),
                uid: owner.uid.as_str().into(),
            }),
            has_other_owners: metadata.owner_references.len() > usize::from(controller.is_some()),
            created_ms: metadata.creation_timestamp.as_ref().map_or(0, unix_ms),
            ready_since_ms: ready_since_ms(pod),
            ended_ms: ended_ms(pod),
            is_ready: is_ready(pod),
            reports_ready: reports_ready(pod),
            was_restarted: status.is_some_and(|status| restarted(&status.container_statuses)),
            init_was_restarted: status
                .is_some_and(|status| restarted(&status.init_container_statuses)),
            lacks_provider: status.is_some_and(|status| {
                status.reason == Reason::ProviderUnavailable.as_str()
                    && status.runtime_ready_at.is_none()
            }),
            has_address: status.is_some_and(|status| !status.pod_ip.is_empty()),
            running_address: running_address(pod),
            has_host_network: network
                .is_some_and(|network| network.mode == NetworkMode::Host.as_str()),
            has_own_network: network
                .is_some_and(|network| network.mode == NetworkMode::Nat.as_str()),
            has_network_groups: network.is_some_and(|network| !network.groups.is_empty()),
            is_in_reset: is_in_reset(pod),
            has_lifetime: spec.is_some_and(|spec| spec.expiry.is_some() || spec.recovery.is_some()),
            uses_hibernation: uses_hibernation(pod),
            uses_default_account: spec
                .is_some_and(|spec| spec.service_account_name == DEFAULT_SERVICE_ACCOUNT),
            uses_snapshot: spec.is_some_and(|spec| {
                let mut mounted = boss_proto::storage_snapshots::mounted_by(spec);
                snapshots::used_by(spec).next().or_else(|| mounted.next()).is_some()
            }),
            is_claimed: annotation(CLAIM_ANNOTATION).is_some(),
            is_warm: boss_proto::warm::is_warm(pod),
            is_counted: annotation(COUNTED_BY_JOB).is_some(),
            has_job_finalizer: metadata
                .finalizers
                .iter()
                .any(|finalizer| finalizer == JOB_FINALIZER),
            deletion_cost: annotation(DELETION_COST)
                .and_then(|cost| cost.parse().ok())
                .unwrap_or(0),
            priority: spec.and_then(|spec| spec.priority).unwrap_or(0),
            resource_only_requests: spec
                .filter(|spec| needs_only_resources(pod, spec))
                .map(ResourceAmounts::requested),
        })
    }
}

fn running_address(pod: &Pod) -> Option<Ipv4Addr> {
    let status = pod.status.as_ref().filter(|_| !PodPhase::of(pod).is_terminal())?;
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses);
    let mut states = containers.flat_map(|container| &container.state);
    status.pod_ip.parse().ok().filter(|_| states.any(|state| state.running.is_some()))
}

/// Labels in one allocation, a tenth of the size of a map. A NUL, which no label contains, follows each key and each value.
#[derive(Debug, PartialEq, Eq)]
pub struct PackedLabels(Box<str>);

impl PackedLabels {
    fn new(labels: &BTreeMap<String, String>) -> Self {
        let parts =
            labels.iter().flat_map(|(key, value)| [key.as_str(), "\0", value.as_str(), "\0"]);
        let mut text = String::with_capacity(parts.clone().map(str::len).sum());
        text.extend(parts);
        Self(text.into())
    }

    /// Keys with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut parts = self.0.split_terminator('\0');
        std::iter::from_fn(move || Some((parts.next()?, parts.next()?)))
    }

    /// The value of a label.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|(label_key, _)| *label_key == key).map(|(_, value)| value)
    }

    /// Whether the labels include all of these.
    #[must_use]
    pub fn includes_all(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.iter().all(|(key, value)| self.get(key) == Some(value.as_str()))
    }

    fn matches_selector(&self, selector: &LabelSelector) -> bool {
        selector.requirements.iter().all(|requirement| {
            let value = self.get(&requirement.key);
            let is_in = value
                .is_some_and(|value| requirement.values.iter().any(|allowed| allowed == value));
            match requirement.operator {
                Operator::In => is_in,
                Operator::NotIn => !is_in,
                Operator::Exists => value.is_some(),
                Operator::DoesNotExist => value.is_none(),
            }
        })
    }
}

impl Record {
    /// Whether the selector matches the object's labels. A pod is not decoded for this.
    #[must_use]
    pub fn matches_label_selector(&self, selector: &LabelSelector) -> bool {
        match self.pod_summary() {
            Some(pod) => pod.labels.matches_selector(selector),
            None => self.visit(|object| selector.matches_object(object)),
        }
    }

    /// Whether this is a pod whose summary satisfies the predicate.
    pub fn is_pod_matching(&self, predicate: impl FnOnce(&PodSummary) -> bool) -> bool {
        self.pod_summary().is_some_and(predicate)
    }

    /// Like [`Record::visit`] for a pod. Returns `None` for other kinds.
    pub fn inspect_pod<T>(&self, inspect: impl FnOnce(&Pod) -> Option<T>) -> Option<T> {
        self.visit(|object| inspect(Pod::from_object(object)?))
    }
}

/// Whether the pod is ready. Without a Ready condition, running is enough.
#[must_use]
pub fn is_ready(pod: &Pod) -> bool {
    reports_ready(pod)
        && containers(pod).all(|container| {
            started_ms(container).is_some() || is_unreported_or_succeeded(container)
        })
}

/// The time of the last readiness change. It comes from the leader's clock if there is a Ready
/// condition, and otherwise from the node's.
#[must_use]
pub fn ready_since_ms(pod: &Pod) -> u64 {
    readiness_changed_ms(pod)
        .or_else(|| containers(pod).filter_map(started_ms).max())
        .or_else(|| pod.status.as_ref()?.start_time.as_ref().map(unix_ms))
        .unwrap_or_default()
}

fn ended_ms(pod: &Pod) -> Option<u64> {
    let ends = containers(pod).filter_map(|container| {
        container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(unix_ms)
    });
    readiness_changed_ms(pod).or_else(|| ends.max())
}

fn reports_ready(pod: &Pod) -> bool {
    PodPhase::of(pod) == PodPhase::Running
        && readiness(pod).is_none_or(|condition| condition.status == "True")
}

fn readiness(pod: &Pod) -> Option<&Condition> {
    pod.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == "Ready")
}

fn readiness_changed_ms(pod: &Pod) -> Option<u64> {
    readiness(pod)?.last_transition_time.as_ref().map(unix_ms)
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| &status.container_statuses)
}

fn started_ms(container: &ContainerStatus) -> Option<u64> {
    container.state.as_ref()?.running.as_ref()?.started_at.as_ref().map(unix_ms)
}

/// Whether a container does not block readiness: it has no state yet, or it exited successfully
/// while others keep running.
fn is_unreported_or_succeeded(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_none_or(|state| {
        state.waiting.is_none()
            && state.terminated.as_ref().is_none_or(|ended| ended.exit_code == 0)
    })
}

fn is_in_reset(pod: &Pod) -> bool {
    match &pod.spec {
        Some(spec) if !spec.node_name.is_empty() => spec.recovery.iter().any(|policy| policy.reset),
        _ => pod.status.as_ref().is_some_and(|status| !status.sandbox_uid.is_empty()),
    }
}

fn uses_hibernation(pod: &Pod) -> bool {
    let idle = pod.spec.as_ref().and_then(|spec| spec.idle.as_ref());
    hibernation::is_requested(pod)
        || idle.is_some_and(|idle| idle.hibernate_after_seconds > 0)
        || hibernation::active_move(pod).is_some()
        || hibernation::restored_from(pod).is_some()
        || hibernation::move_request(pod).is_some()
}

fn needs_only_resources(pod: &Pod, spec: &PodSpec) -> bool {
    let mut ports =
        spec.containers.iter().chain(&spec.init_containers).flat_map(|container| &container.ports);
    ports.all(|port| port.host_port == 0)
        && references::claims(spec).is_empty()
        && required_anti_affinity(Some(spec)).is_empty()
        && extended_resources::requested(spec).is_empty()
        && !is_halted(pod)
        && !frees_cpu(pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_labels_match_selectors_like_a_map() {
        let maps: [&[(&str, &str)]; 4] =
            [&[], &[("a", "")], &[("a", "b"), ("b", "c")], &[("a", ""), ("b", "a"), ("c", "")]];
        for pairs in maps {
            let map: BTreeMap<String, String> =
                pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let packed = PackedLabels::new(&map);
            assert_eq!(packed.iter().collect::<Vec<_>>(), pairs);
            assert!(packed.includes_all(&map));
            for text in ["", "a", "!a", "a=b", "a!=b", "b in (a,c)", "b notin (a),c", "c,!d"] {
                let selector: LabelSelector = text.parse().unwrap();
                assert_eq!(
                    packed.matches_selector(&selector),
                    selector.matches(&map),
                    "{text} {map:?}"
                );
            }
        }
    }
}
