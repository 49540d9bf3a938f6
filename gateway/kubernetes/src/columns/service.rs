//! Table columns for Services, volume claims, priority and storage classes, disruption budgets,
//! Ingresses, autoscalers and network policies.

use boss_proto::{
    autoscaling,
    claims::{self, Reclaim},
    selector, v1,
};

use super::namespace::name_and_age;

type Headers = (&'static [&'static str], &'static [&'static str]);

pub(super) const SERVICE: Headers =
    (&["NAME", "TYPE", "CLUSTER-IP", "PORT(S)", "PODS", "AGE"], &["SELECTOR"]);
pub(super) const CLAIM: Headers =
    (&["NAME", "STATUS", "NODE", "CAPACITY", "AGE"], &["STORAGECLASS", "RECLAIM"]);
pub(super) const PRIORITY_CLASS: Headers = (&["NAME", "VALUE", "GLOBAL-DEFAULT", "AGE"], &[]);
pub(super) const DISRUPTION_BUDGET: Headers =
    (&["NAME", "MIN-AVAILABLE", "MAX-UNAVAILABLE", "ALLOWED-DISRUPTIONS", "AGE"], &[]);
pub(super) const STORAGE_CLASS: Headers = (&["NAME", "PROVISIONER", "RECLAIMPOLICY", "AGE"], &[]);
pub(super) const INGRESS: Headers = (&["NAME", "CLASS", "HOSTS", "AGE", "ADDRESS"], &[]);
pub(super) const INGRESS_CLASS: Headers = (&["NAME", "CONTROLLER", "PARAMETERS", "AGE"], &[]);
pub(super) const AUTOSCALER: Headers =
    (&["NAME", "REFERENCE", "MINPODS", "MAXPODS", "AGE", "TARGETS", "REPLICAS"], &[]);
pub(super) const NETWORK_POLICY: Headers =
    (&["NAME", "POD-SELECTOR", "AGE", "TYPES", "ENFORCED"], &[]);

pub(super) fn service(service: &v1::Service, wide: bool, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(service.metadata.as_ref(), now);
    let spec = service.spec.clone().unwrap_or_default();
    let address = if spec.r#type == "ExternalName" { spec.external_name } else { spec.cluster_ip };
    let ports = spec.ports.iter().map(port).collect::<Vec<_>>().join(",");
    let endpoints = service.status.iter().flat_map(|status| &status.endpoints);
    let ready = endpoints.filter(|endpoint| endpoint.ready).count().to_string();
    let mut cells = vec![name, spec.r#type, address, ports, ready, created];
    cells.extend(wide.then(|| {
        let labels = spec.selector.iter().map(|(key, value)| format!("{key}={value}"));
        labels.collect::<Vec<_>>().join(",")
    }));
    cells
}

fn port(port: &v1::ServicePort) -> String {
    let node_port =
        if port.node_port == 0 { String::new() } else { format!(":{}", port.node_port) };
    let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
    format!("{}{node_port}/{protocol}", port.port)
}

pub(super) fn claim(claim: &v1::PersistentVolumeClaim, wide: bool, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(claim.metadata.as_ref(), now);
    let status = claim.status.clone().unwrap_or_default();
    let requested = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.clone());
    let capacity = status.capacity.or(requested).unwrap_or_default().storage;
    let mut cells = vec![name, claim_phase(claim).to_owned(), status.node_name, capacity, created];
    if wide {
        let class = claim.spec.as_ref().map(|spec| spec.storage_class_name.clone());
        cells.extend([class.unwrap_or_default(), claim_reclaim(claim).to_owned()]);
    }
    cells
}

/// The phase of a claim, or Terminating.
#[must_use]
pub fn claim_phase(claim: &v1::PersistentVolumeClaim) -> &str {
    if claim.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some()) {
        return "Terminating";
    }
    let phase = claim.status.as_ref().map(|status| status.phase.as_str());
    phase.filter(|phase| !phase.is_empty()).unwrap_or("Pending")
}

/// Returns the reclaim policy, which decides what happens to the files when the claim is deleted.
#[must_use]
pub fn claim_reclaim(claim: &v1::PersistentVolumeClaim) -> &'static str {
    match claims::policy(claim) {
        Reclaim::Retain => "Retain",
        Reclaim::Trash => "Trash",
        Reclaim::Erase => "Erase",
    }
}

pub(super) fn priority_class(class: &v1::PriorityClass, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(class.metadata.as_ref(), now);
    vec![name, class.value.to_string(), class.global_default.to_string(), created]
}

pub(super) fn disruption_budget(budget: &v1::PodDisruptionBudget, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(budget.metadata.as_ref(), now);
    let spec = budget.spec.clone().unwrap_or_default();
    let [min, max] = [spec.min_available, spec.max_unavailable]
        .map(|count| if count.is_empty() { "N/A".to_owned() } else { count });
    let allowed = budget.status.as_ref().map_or(0, |status| status.disruptions_allowed);
    vec![name, min, max, allowed.to_string(), created]
}

pub(super) fn ingress_class(class: &v1::IngressClass, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(class.metadata.as_ref(), now);
    let spec = class.spec.clone().unwrap_or_default();
    let parameters = spec.parameters.map(|object| format!("{}/{}", object.kind, object.name));
    vec![name, spec.controller, parameters.unwrap_or_default(), created]
}

pub(super) fn storage_class(class: &v1::StorageClass, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(class.metadata.as_ref(), now);
    vec![name, class.provisioner.clone(), class.reclaim_policy.clone(), created]
}

pub(super) fn ingress(ingress: &v1::Ingress, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(ingress.metadata.as_ref(), now);
    let spec = ingress.spec.clone().unwrap_or_default();
    let host_or_wildcard = |host: String| if host.is_empty() { "*".to_owned() } else { host };
    let hosts: Vec<String> =
        spec.rules.into_iter().map(|rule| host_or_wildcard(rule.host)).collect();
    let balancer = ingress.status.iter().flat_map(|status| &status.load_balancer);
    let address = |entry: &v1::IngressLoadBalancerIngress| {
        if entry.ip.is_empty() { entry.hostname.clone() } else { entry.ip.clone() }
    };
    let addresses: Vec<String> =
        balancer.flat_map(|balancer| &balancer.ingress).map(address).collect();
    vec![name, spec.ingress_class_name, hosts.join(","), created, addresses.join(",")]
}

pub(super) fn autoscaler(scaler: &v1::HorizontalPodAutoscaler, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(scaler.metadata.as_ref(), now);
    let spec = scaler.spec.clone().unwrap_or_default();
    let status = scaler.status.clone().unwrap_or_default();
    let target = spec.scale_target_ref.clone().unwrap_or_default();
    let target = format!("{}/{}", target.kind, target.name);
    let [min, max, replicas] =
        [autoscaling::min_replicas(&spec), spec.max_replicas, status.current_replicas]
            .map(|count| count.to_string());
    let metrics = autoscaling::metrics(&spec);
    let targets = metrics.iter().enumerate();
    let targets =
        targets.map(|(index, metric_spec)| metric(metric_spec, status.current_metrics.get(index)));
    vec![name, target, min, max, created, targets.collect::<Vec<_>>().join(", "), replicas]
}

/// The current value and the target: `cpu: 45%/80%`.
fn metric(spec: &v1::MetricSpec, status: Option<&v1::MetricStatus>) -> String {
    const UNKNOWN: &str = "<unknown>";
    let pod_metric = spec.resource.as_ref().map(|source| (&source.name, &source.target));
    let container_metric =
        spec.container_resource.as_ref().map(|source| (&source.name, &source.target));
    let Some((name, Some(target))) = pod_metric.or(container_metric) else {
        return format!("{}: {UNKNOWN}", spec.r#type);
    };
    let current = status.and_then(|status| {
        let pod_value = status.resource.as_ref().map(|resource| &resource.current);
        pod_value.or(status.container_resource.as_ref().map(|resource| &resource.current))?.as_ref()
    });
    let (current, target) = if target.average_value.is_empty() {
        let percent = current
            .and_then(|value| value.average_utilization)
            .map(|percent| format!("{percent}%"));
        (percent, format!("{}%", target.average_utilization))
    } else {
        (current.map(|value| value.average_value.clone()), target.average_value.clone())
    };
    format!("{name}: {}/{target}", current.as_deref().unwrap_or(UNKNOWN))
}

pub(super) fn network_policy(policy: &v1::NetworkPolicy, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(policy.metadata.as_ref(), now);
    let spec = policy.spec.clone().unwrap_or_default();
    let selector = selector::of_workload(spec.pod_selector.as_ref());
    let selector = selector.map_or_else(|| "<none>".to_owned(), |selector| selector.to_string());
    let mut conditions = policy.status.iter().flat_map(|status| &status.conditions);
    let enforced = conditions
        .find(|condition| condition.r#type == "Enforced")
        .map_or("Unknown", |condition| &condition.status);
    vec![name, selector, created, spec.policy_types.join(","), enforced.to_owned()]
}
