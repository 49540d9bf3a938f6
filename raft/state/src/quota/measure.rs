//! Computes the quota usage of one object.

use boss_proto::{
    hibernation,
    intent::{PodPhase, SandboxClass},
    lifetime::{self, Suspension},
    quantity::Bytes,
    queue,
    resize::{self, Size},
    v1::{Object, Pod, PodSpec, ResourceList, object::Body},
};

use super::resources::{QuotaResource, Resource};
use crate::feasible::{ResourceAmounts, frees_cpu};

/// The usage by resource. Each resource occurs once, and no amount is zero.
pub(super) type Measure = Vec<(QuotaResource, u64)>;

/// The quota usage of the object.
pub(super) fn measure(object: &Object) -> Measure {
    let Some(kind) = object.kind() else { return Measure::new() };
    let mut measure = vec![(QuotaResource::Objects(kind), 1)];
    if let Some(spec) = active_pod_spec(object) {
        measure.push((QuotaResource::Pods, 1));
        // Until the scheduler chooses a class, the pod counts in every candidate class, because
        // binding checks no quota.
        let class = SandboxClass::resolve(spec).ok();
        let others =
            spec.candidate_classes.iter().filter_map(|class| class.parse::<SandboxClass>().ok());
        let classes = class.into_iter().chain(others.filter(|other| Some(*other) != class));
        measure.extend(classes.map(|class| (QuotaResource::PodsOf(class), 1)));
        let charged = |total: ResourceAmounts| {
            if is_hibernated(object) {
                ResourceAmounts { cpu_millis: 0, memory: 0, ..total }
            } else if is_suspended_on_request(object) {
                ResourceAmounts { cpu_millis: 0, ..total }
            } else {
                total
            }
        };
        measure.extend(amounts(charged(ResourceAmounts::requested(spec)), QuotaResource::Requests));
        let limits = ResourceAmounts::total_limits(spec).plus(unreleased_limits(object));
        measure.extend(amounts(charged(limits), QuotaResource::Limits));
    }
    measure.extend(measure_storage_and_ports(object));
    measure
}

/// The part of a pod's previous limits that its node has failed to take away. No status has limits
/// before apply version 16.
fn unreleased_limits(object: &Object) -> ResourceAmounts {
    let Some(pod) = pod(object).filter(|pod| resize::failure(pod).is_some()) else {
        return ResourceAmounts::default();
    };
    let limits = |size: Size| ResourceAmounts {
        cpu_millis: size.cpu_limit.unwrap_or(0),
        memory: size.memory_limit.unwrap_or(0),
        ..ResourceAmounts::default()
    };
    let excess = pod.spec.iter().flat_map(|spec| {
        resize::containers(spec).filter_map(move |container| {
            let actual = limits(Size::actual(pod, &container.name)?);
            Some(actual.minus(limits(Size::desired(spec, container))))
        })
    });
    excess.fold(ResourceAmounts::default(), ResourceAmounts::plus)
}

/// The usage besides the requests of pods. A terminating claim still counts, because its files still
/// exist.
fn measure_storage_and_ports(object: &Object) -> Measure {
    let mut measure = Measure::new();
    match &object.body {
        Some(Body::Pod(pod)) => {
            let size = pod.status.as_ref().map(|status| &status.checkpoint_size);
            let bytes = size.filter(|size| !size.is_empty()).and_then(|size| size.parse().ok());
            measure.extend(bytes.map(|Bytes(bytes)| (QuotaResource::CheckpointStorage, bytes)));
        }
        Some(Body::PersistentVolumeClaim(claim)) => {
            let requests =
                claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
            let bytes = requests.and_then(|requests| requests.storage.parse().ok());
            measure.extend(bytes.map(|Bytes(bytes)| (QuotaResource::Storage, bytes)));
        }
        Some(Body::PodSnapshot(snapshot)) => {
            let bytes = snapshot.status.as_ref().and_then(|status| status.size.parse().ok());
            measure.extend(bytes.map(|Bytes(bytes)| (QuotaResource::SnapshotStorage, bytes)));
        }
        // A snapshot that is staged for a move stores nothing besides the moved files.
        Some(Body::StorageSnapshot(snapshot))
            if boss_proto::storage_snapshots::target_node(snapshot).is_none() =>
        {
            let bytes = snapshot.status.as_ref().and_then(|status| status.size.parse().ok());
            measure.extend(bytes.map(|Bytes(bytes)| (QuotaResource::SnapshotStorage, bytes)));
        }
        Some(Body::BuildCacheEntry(entry)) => {
            let bytes = entry.spec.as_ref().and_then(|spec| spec.size.parse().ok());
            measure.extend(bytes.map(|Bytes(bytes)| (QuotaResource::BuildCacheStorage, bytes)));
        }
        Some(Body::Service(service)) => {
            let Some(spec) = &service.spec else { return measure };
            let is_load_balancer = spec.r#type == "LoadBalancer";
            if is_load_balancer || spec.r#type == "NodePort" {
                measure.push((QuotaResource::NodePorts, spec.ports.len() as u64));
                measure.push((QuotaResource::LoadBalancers, u64::from(is_load_balancer)));
            }
        }
        _ => {}
    }
    measure.retain(|(_, amount)| *amount > 0);
    measure
}

fn amounts(
    amounts: ResourceAmounts,
    to_quota_resource: fn(Resource) -> QuotaResource,
) -> impl Iterator<Item = (QuotaResource, u64)> {
    let named = Resource::ALL.into_iter().zip(amounts.by_name());
    named
        .map(move |(resource, (_, amount))| (to_quota_resource(resource), amount))
        .filter(|(_, amount)| *amount > 0)
}

/// The spec of a pod that has been admitted and has not terminated.
pub(super) fn active_pod_spec(object: &Object) -> Option<&PodSpec> {
    let pod = pod(object)?;
    pod.spec.as_ref().filter(|spec| !PodPhase::of(pod).is_terminal() && !queue::is_unadmitted(spec))
}

/// Whether the object is a pod that is suspended on request. An idle pod counts in full, because no
/// quota can reject its wake-up.
fn is_suspended_on_request(object: &Object) -> bool {
    pod(object).is_some_and(|pod| {
        lifetime::suspension(pod) == Some(Suspension::Requested) && frees_cpu(pod)
    })
}

fn is_hibernated(object: &Object) -> bool {
    pod(object).is_some_and(|pod| {
        hibernation::frees_resources(pod) || hibernation::is_stopped_after_hibernation(pod)
    })
}

pub(super) fn pod(object: &Object) -> Option<&Pod> {
    match &object.body {
        Some(Body::Pod(pod)) => Some(pod),
        _ => None,
    }
}

/// A cheap check that two objects have the same usage, which is true for most writes.
pub(super) fn has_same_usage(before: Option<&Object>, after: Option<&Object>) -> bool {
    match (before, after) {
        (None, None) => true,
        (Some(before), Some(after)) => {
            active_pod_spec(before) == active_pod_spec(after)
                && is_suspended_on_request(before) == is_suspended_on_request(after)
                && is_hibernated(before) == is_hibernated(after)
                && unreleased_limits(before) == unreleased_limits(after)
                && measure_storage_and_ports(before) == measure_storage_and_ports(after)
        }
        _ => false,
    }
}

/// The field that a pod must set when a quota limits this resource. `None` if it is set or not
/// required.
pub(super) fn missing_field(quota_resource: QuotaResource, object: &Object) -> Option<String> {
    let (list, resource) = match quota_resource {
        QuotaResource::Requests(resource @ (Resource::Cpu | Resource::Memory)) => {
            ("requests", resource)
        }
        QuotaResource::Limits(resource @ (Resource::Cpu | Resource::Memory)) => {
            ("limits", resource)
        }
        _ => return None,
    };
    let spec = active_pod_spec(object)?;
    let resources = spec
        .resources
        .iter()
        .chain(spec.containers.iter().flat_map(|container| &container.resources));
    let is_specified = resources.into_iter().any(|resources| {
        let requests = resources.requests.as_ref().filter(|_| list == "requests");
        // A limit is the default for a missing request.
        requests
            .into_iter()
            .chain(&resources.limits)
            .any(|list| !quantity_of(list, resource).is_empty())
    });
    (!is_specified).then(|| format!("spec.containers[0].resources.{list}.{}", resource.as_str()))
}

fn quantity_of(list: &ResourceList, resource: Resource) -> &str {
    match resource {
        Resource::Cpu => &list.cpu,
        Resource::Memory => &list.memory,
        Resource::Disk => &list.disk,
        Resource::EphemeralStorage => &list.ephemeral_storage,
        Resource::Gpu => &list.gpu,
        Resource::NetworkBandwidth => &list.network_bandwidth,
    }
}
