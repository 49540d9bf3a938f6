//! Applies the LimitRanges of a namespace: default resources for pods, and the bounds of pods and
//! claims. Pure. Changing a range advances the namespace's admission epoch, so that apply sends a
//! concurrent write back through admission.

pub(crate) mod bounds;

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Amounts,
    v1::{
        LimitRange, LimitRangeItem, Object, PersistentVolumeClaim, PodSpec, ResourceList,
        ResourceQuota, Resources, object::Body,
    },
};
use boss_raft_state::{View, feasible::claims::requested_bytes};

use self::bounds::ResourceTotals;
use super::checks::Report;

/// The LimitRange items of one namespace, each with the name of its range.
pub(super) struct Limits<'a>(Vec<(&'a str, &'a LimitRangeItem)>);

impl<'a> Limits<'a> {
    /// Returns the items that apply to the object with this key.
    pub(super) fn for_key(view: &'a View, key: &Key) -> Self {
        if !matches!(key.kind, Kind::Pod | Kind::PersistentVolumeClaim) {
            return Self(Vec::new());
        }
        let ranges = view
            .list(Kind::LimitRange, Some(&key.namespace))
            .filter_map(|record| range(&record.object));
        let items = ranges.flat_map(|range| {
            let name = range.metadata.as_ref().map_or("", |metadata| metadata.name.as_str());
            range.spec.iter().flat_map(|spec| &spec.limits).map(move |item| (name, item))
        });
        Self(items.collect())
    }

    /// Sets default resources on containers. The first range that has a default wins.
    pub(super) fn fill(&self, object: &mut Object) {
        let Some(spec) = spec_mut(object) else { return };
        // Pod-level resources suppress the defaults for its containers.
        let pod_resources = spec.resources.clone().unwrap_or_default();
        for (_, item) in self.0.iter().filter(|(_, item)| item.r#type == "Container") {
            for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
                fill_container(&pod_resources, item, &mut container.resources);
            }
        }
    }

    /// Sets defaults on an update. A bound pod keeps the resources that it was bound with, even if
    /// the ranges have changed since.
    pub(super) fn fill_changed(&self, stored: Option<&Object>, object: &mut Object) {
        match stored.and_then(spec).filter(|stored| !stored.node_name.is_empty()) {
            Some(stored) => keep_stored_resources(stored, object),
            None => self.fill(object),
        }
    }

    /// Reports resources that are outside the ranges.
    pub(super) fn check(&self, object: &Object, report: &mut Report) {
        for (range, item) in &self.0 {
            if let Some(spec) = spec(object) {
                bounds::check_pod(range, item, spec, report);
            } else if let Some(claim) = PersistentVolumeClaim::from_object(object) {
                bounds::check_claim(range, item, claim, report);
            }
        }
    }
}

/// Returns whether the size of a claim, or a request or limit of a pod, has changed.
pub(super) fn resources_changed(stored: &Object, object: &Object) -> bool {
    fn totals(spec: &PodSpec) -> impl Iterator<Item = ResourceTotals<'_>> {
        let containers = spec.containers.iter().chain(&spec.init_containers);
        let all = containers.map(|container| &container.resources).chain([&spec.resources]);
        all.map(|resources| ResourceTotals::new(resources.as_ref()))
    }
    let size = |object| PersistentVolumeClaim::from_object(object).map(requested_bytes);
    match (spec(stored), spec(object)) {
        (Some(old), Some(new)) => totals(old).ne(totals(new)),
        _ => size(stored) != size(object),
    }
}

fn range(object: &Object) -> Option<&LimitRange> {
    match &object.body {
        Some(Body::LimitRange(range)) => Some(range),
        _ => None,
    }
}

pub(crate) fn spec(object: &Object) -> Option<&PodSpec> {
    match &object.body {
        Some(Body::Pod(pod)) => pod.spec.as_ref(),
        _ => None,
    }
}

fn spec_mut(object: &mut Object) -> Option<&mut PodSpec> {
    match object.body.as_mut() {
        Some(Body::Pod(pod)) => pod.spec.as_mut(),
        _ => None,
    }
}

/// Restores the stored resources of containers that specify none.
fn keep_stored_resources(stored: &PodSpec, object: &mut Object) {
    let Some(spec) = spec_mut(object) else { return };
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    for container in containers.filter(|container| container.resources.is_none()) {
        let stored_container = stored
            .containers
            .iter()
            .chain(&stored.init_containers)
            .find(|before| before.name == container.name);
        container.resources = stored_container.and_then(|before| before.resources.clone());
    }
}

/// Returns the resources of a list, in a fixed order.
fn fields(list: &ResourceList) -> [&String; 6] {
    [
        &list.cpu,
        &list.memory,
        &list.disk,
        &list.ephemeral_storage,
        &list.gpu,
        &list.network_bandwidth,
    ]
}

fn fields_mut(list: &mut ResourceList) -> [&mut String; 6] {
    [
        &mut list.cpu,
        &mut list.memory,
        &mut list.disk,
        &mut list.ephemeral_storage,
        &mut list.gpu,
        &mut list.network_bandwidth,
    ]
}

fn fill_container(
    pod_resources: &Resources,
    item: &LimitRangeItem,
    resources: &mut Option<Resources>,
) {
    let list = |list: &Option<ResourceList>| list.clone().unwrap_or_default();
    let pod_requests = list(&pod_resources.requests);
    let pod_limits = list(&pod_resources.limits);
    let (default_request, default_limit) = defaults(item);
    let current = resources.clone().unwrap_or_default();
    let mut requests = list(&current.requests);
    let mut limits = list(&current.limits);
    for index in 0..fields(&requests).len() {
        let has_request =
            !fields(&requests)[index].is_empty() || !fields(&pod_requests)[index].is_empty();
        let has_limit =
            !fields(&limits)[index].is_empty() || !fields(&pod_limits)[index].is_empty();
        // An explicit limit also serves as the request.
        if !has_request && !has_limit {
            fields_mut(&mut requests)[index].clone_from(fields(&default_request)[index]);
        }
        // The default limit is not applied if the request exceeds it.
        if !has_limit && request_fits_limit(&requests, &default_limit, index) {
            fields_mut(&mut limits)[index].clone_from(fields(&default_limit)[index]);
        }
    }
    // The request of an extended resource equals its limit.
    for (name, count) in default_limit.extended {
        if !requests.extended.contains_key(&name) {
            limits.extended.entry(name).or_insert(count);
        }
    }
    let non_empty = |list: ResourceList| (list != ResourceList::default()).then_some(list);
    let filled = Resources { requests: non_empty(requests), limits: non_empty(limits) };
    if filled != Resources::default() {
        *resources = Some(filled);
    }
}

/// Returns the default requests and limits of an item. A minimum without a default must not reject
/// pods that specify nothing: as in Kubernetes, they get the maximum, or else the minimum.
fn defaults(item: &LimitRangeItem) -> (ResourceList, ResourceList) {
    let list = |list: &Option<ResourceList>| list.clone().unwrap_or_default();
    let mut requests = list(&item.default_request);
    let mut limits = list(&item.default_limit);
    let min = list(&item.min);
    let max = list(&item.max);
    for index in 0..fields(&min).len() {
        let has_default =
            !fields(&requests)[index].is_empty() || !fields(&limits)[index].is_empty();
        if has_default || fields(&min)[index].is_empty() {
            continue;
        }
        let maximum = fields(&max)[index];
        fields_mut(&mut limits)[index].clone_from(maximum);
        let request = if maximum.is_empty() { fields(&min)[index] } else { maximum };
        fields_mut(&mut requests)[index].clone_from(request);
    }
    (requests, limits)
}

fn request_fits_limit(requests: &ResourceList, limits: &ResourceList, index: usize) -> bool {
    let amounts = |list| Amounts::try_from(list).map(|amounts: Amounts| amounts.fields()[index].1);
    // A limit of 0 means no limit.
    matches!((amounts(requests), amounts(limits)), (Ok(request), Ok(limit)) if limit > 0 && request <= limit)
}

/// Rejects a limit of 0, which means no limit, if a quota counts that limit: the pod could use any
/// amount and count as nothing.
pub(super) fn check_zero_limits(view: &View, key: &Key, object: &Object, report: &mut Report) {
    let Some(spec) = spec(object) else { return };
    let is_counted = |name: &str| {
        let quotas = view.list(Kind::ResourceQuota, Some(&key.namespace));
        let mut specs =
            quotas.filter_map(|record| ResourceQuota::from_object(&record.object)?.spec.as_ref());
        specs.any(|spec| spec.hard.contains_key(&format!("limits.{name}")))
    };
    let container_resources = spec
        .containers
        .iter()
        .enumerate()
        .map(|(index, container)| (Some(index), container.resources.as_ref()));
    for (index, resources) in
        std::iter::once((None, spec.resources.as_ref())).chain(container_resources)
    {
        let Some(limits) = resources.and_then(|resources| resources.limits.as_ref()) else {
            continue;
        };
        // Validation reports unparsable quantities.
        let Ok(amounts) = Amounts::try_from(limits) else { continue };
        let enforced =
            [("cpu", &limits.cpu, amounts.cpu.0), ("memory", &limits.memory, amounts.memory.0)];
        for (name, quantity, amount) in enforced {
            if !quantity.is_empty() && amount == 0 && is_counted(name) {
                let parent = index
                    .map_or_else(|| "spec".to_owned(), |index| format!("spec.containers[{index}]"));
                let hint = "set a limit, or omit it to get the default of a LimitRange";
                report.add(
                    format!("{parent}.resources.limits.{name}"),
                    format!("is 0, which means no limit, but a quota of the namespace counts limits.{name}"),
                    hint,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests;
