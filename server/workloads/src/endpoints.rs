//! Maintains the Endpoints and EndpointSlices of each Service that has a selector. They are for
//! Kubernetes clients: nodes route by the Service's status. Pure.

mod objects;

use std::collections::BTreeSet;

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    selector::Selector,
    snapshots::DETACHED,
    v1::{EndpointConditions, Object, ObjectReference, Service, ServiceSpec, SliceEndpoint},
};
use boss_raft_state::{ApplyVersion, Event, Record, View};

use self::objects::{Groups, OVER_CAPACITY};
use super::{
    ownership::owned,
    plan::{Action, Plan, PlanInput},
    reconciler::Workload,
    service::{self, NodeRanges, Services},
};

const ZONE: &str = "topology.kubernetes.io/zone";
/// Raising the apply version causes no event.
const VERSION_POLL_MS: u64 = 5_000;

/// The controller of Endpoints and EndpointSlices.
pub(crate) struct ServiceEndpoints;

impl Workload for ServiceEndpoints {
    const NAME: &'static str = "endpoints";
    const KIND: Kind = Kind::Service;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node, Kind::Endpoints, Kind::EndpointSlice];
    const THROTTLE_FACTOR_WHILE_BUSY: u32 = 32;
    const RECORDS_CREATES: bool = false;

    fn plan(input: PlanInput<'_>) -> Plan {
        let PlanInput { view, record, .. } = input;
        let mut plan = Plan::default();
        if view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            plan.requeue_at(Some(input.now_ms + VERSION_POLL_MS));
            return plan;
        }
        if !input.may_create() {
            plan.requeue_at(input.rejected.map(|rejected| rejected.retry_at_ms));
            return plan;
        }
        let namespace = view.get(&Key::cluster(Kind::Namespace, &*record.key.namespace));
        if record.is_terminating() || namespace.is_none_or(|namespace| namespace.is_terminating()) {
            return plan;
        }
        let spec = Service::from_object(&record.object).and_then(|service| service.spec.as_ref());
        let mut desired = Vec::new();
        if let Some(spec) = spec.filter(|spec| spec.r#type != "ExternalName")
            && let Some(groups) = group_pods(view, &record.key, spec)
        {
            plan.visited = groups.values().map(Vec::len).sum();
            desired.push(objects::endpoints(record, spec, &groups));
            desired.extend(objects::slices(record, spec, groups));
        }
        let keys: BTreeSet<Key> = desired.iter().filter_map(Object::key).collect();
        for object in desired {
            write_if_changed(view, object, &mut plan);
        }
        for stored in
            [Kind::Endpoints, Kind::EndpointSlice].map(|kind| owned(view, record, kind)).concat()
        {
            if !keys.contains(&stored.key)
                && !stored.is_terminating()
                && objects::is_managed(stored)
            {
                plan.add(Action::Delete(stored.clone()));
            }
        }
        plan
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        if matches!(event.record.kind(), Kind::Pod | Kind::Node) {
            return Services::affected_by(view, event);
        }
        let versions = event.previous.as_deref().into_iter().chain([&*event.record]);
        Some(versions.map(objects::service_of).collect())
    }
}

/// Returns the selected pods that have an address, or `None` without a selector.
fn group_pods(view: &View, key: &Key, spec: &ServiceSpec) -> Option<Groups> {
    let selector = Selector { labels: service::selector_of(spec)?, ..Selector::default() };
    let ranges = NodeRanges::new(view);
    let mut groups = Groups::new();
    for record in view.candidates(Kind::Pod, Some(&*key.namespace), &selector, None) {
        if record.matches_label_selector(&selector.labels)
            && let Some((ports, endpoint)) = endpoint_of(view, &ranges, (&key.name, spec), record)
        {
            let is_ipv6 = endpoint.addresses.iter().any(|address| address.contains(':'));
            groups.entry((is_ipv6, ports)).or_default().push(endpoint);
        }
    }
    Some(groups)
}

fn endpoint_of(
    view: &View,
    ranges: &NodeRanges<'_>,
    (name, spec): (&str, &ServiceSpec),
    record: &Record,
) -> Option<(Vec<u32>, SliceEndpoint)> {
    let summary = record.pod_summary().filter(|pod| {
        pod.has_address && !pod.phase.is_terminal() && pod.labels.get(DETACHED).is_none()
    })?;
    let target = record.inspect_pod(|pod| {
        let ip = &pod.status.as_ref()?.pod_ip;
        (service::can_serve(pod) && !ranges.is_foreign(pod))
            .then(|| service::endpoint(name, spec, pod, ip))
    })?;
    let is_serving = if summary.is_terminating { summary.reports_ready } else { summary.is_ready };
    let node = view.get(&Key::cluster(Kind::Node, &*target.node_name));
    let endpoint = SliceEndpoint {
        addresses: vec![target.ip],
        conditions: Some(EndpointConditions {
            ready: Some(
                spec.publish_not_ready_addresses || (is_serving && !summary.is_terminating),
            ),
            serving: Some(is_serving),
            terminating: Some(summary.is_terminating),
        }),
        hostname: target.hostname,
        target_ref: Some(ObjectReference {
            kind: Kind::Pod.to_string(),
            namespace: record.key.namespace.clone(),
            name: target.pod_name,
            uid: summary.uid.to_string(),
        }),
        zone: node.and_then(|node| node.metadata().labels.get(ZONE).cloned()).unwrap_or_default(),
        node_name: target.node_name,
    };
    Some((target.ports, endpoint))
}

/// Creates or updates an object. Annotations and finalizers of other writers are kept.
fn write_if_changed(view: &View, mut object: Object, plan: &mut Plan) {
    let Some(stored) = object.key().and_then(|key| view.get(&key)) else {
        return plan.create(object);
    };
    if let Some(metadata) = object.metadata_mut() {
        let desired = std::mem::replace(metadata, stored.metadata().clone());
        metadata.labels = desired.labels;
        metadata.owner_references = desired.owner_references;
        metadata.annotations.remove(OVER_CAPACITY);
        metadata.annotations.extend(desired.annotations);
    }
    object.fill_type_meta();
    if object != *stored.object && !stored.is_terminating() {
        plan.add(Action::Update(stored.clone(), object));
    }
}

#[cfg(test)]
mod tests;
