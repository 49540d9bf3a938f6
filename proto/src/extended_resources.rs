//! Extended resources, such as `example.com/dongle`: whole numbers that nodes advertise and pods
//! request. Pure. Apply counts them, so the results may change only with a new apply version.

use std::collections::BTreeMap;

use crate::{
    intent::RestartPolicy,
    labels,
    quantity::{BadQuantity, Devices, rounding},
    v1::{NodeStatus, PodSpec, ResourceList, Resources},
};

const QUOTA_PREFIX: &str = "requests.";
/// The Kubernetes names of the built-in resource `gpu`.
const GPU_NAMES: [&str; 2] = ["amd.com/gpu", "nvidia.com/gpu"];

/// Amounts by resource name. No amount is zero.
pub type Counts<'a> = BTreeMap<&'a str, u64>;

/// Whether the name is qualified by a domain outside `kubernetes.io`, and is not a GPU's.
#[must_use]
pub fn is_name(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with(QUOTA_PREFIX)
        && !GPU_NAMES.contains(&name)
        && labels::check_key(name).is_ok()
}

/// Returns the resource that a quota key such as `requests.example.com/dongle` limits.
#[must_use]
pub fn from_quota_key(key: &str) -> Option<&str> {
    key.strip_prefix(QUOTA_PREFIX).filter(|name| is_name(name))
}

/// Parses a quantity that is a whole number, such as `3`, `3000m` or `8Gi`.
pub fn parse(text: &str) -> Result<u64, BadQuantity> {
    let mut text = text.to_owned();
    rounding::count(&mut text);
    text.parse().map(|Devices(count)| count)
}

/// Copies the extended resources into an agent's report: agents do not discover them.
pub fn keep_advertised(stored: &NodeStatus, report: &mut NodeStatus) {
    for (stored, reported) in
        [(&stored.capacity, &mut report.capacity), (&stored.allocatable, &mut report.allocatable)]
    {
        if let Some(stored) = stored.as_ref().filter(|list| !list.extended.is_empty()) {
            reported.get_or_insert_default().extended.clone_from(&stored.extended);
        }
    }
}

/// Returns the most that a pod needs at once. An init container runs beside only the sidecars
/// that precede it.
#[must_use]
pub fn requested(pod: &PodSpec) -> Counts<'_> {
    let mut running = Counts::new();
    add(&mut running, pod.overhead.as_ref());
    add(&mut running, limits(pod.resources.as_ref()));
    let mut peaks = Vec::new();
    for container in &pod.init_containers {
        let mut with_container = running.clone();
        add(&mut with_container, limits(container.resources.as_ref()));
        if container.restart_policy == RestartPolicy::Always.as_str() {
            running = with_container;
        } else {
            peaks.extend(with_container);
        }
    }
    for container in &pod.containers {
        add(&mut running, limits(container.resources.as_ref()));
    }
    for (name, peak) in peaks {
        let count = running.entry(name).or_default();
        *count = peak.max(*count);
    }
    running
}

/// Admission requires a limit for each request, and that the two are equal.
fn limits(resources: Option<&Resources>) -> Option<&ResourceList> {
    resources?.limits.as_ref()
}

fn add<'a>(counts: &mut Counts<'a>, list: Option<&'a ResourceList>) {
    for (name, text) in list.into_iter().flat_map(|list| &list.extended) {
        if let Ok(amount @ 1..) = parse(text) {
            let count = counts.entry(name).or_default();
            *count = count.saturating_add(amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_init_container_counts_only_with_the_sidecars_before_it() {
        let container = |count: &str, policy: &str| {
            let limits = json!({"extended": {"example.com/a": count}});
            json!({"restartPolicy": policy, "resources": {"limits": limits}})
        };
        for (init, expected) in [("1", 7), ("1k", 1_001)] {
            let spec = json!({
                "initContainers": [container("1", "Always"), container(init, ""), container("2", "Always")],
                "containers": [container("4", ""), container("0", "")],
            });
            let spec: PodSpec = serde_json::from_value(spec).unwrap();
            assert_eq!(requested(&spec), [("example.com/a", expected)].into());
        }
    }
}
