//! Checks pods and claims against the minimum, maximum and ratio of one LimitRange item. Pure.

use std::collections::BTreeMap;

use boss_proto::{
    autoscaling, extended_resources,
    quantity::{Amounts, Bytes},
    v1::{LimitRangeItem, PersistentVolumeClaim, PodSpec, ResourceList, Resources},
};
use boss_raft_state::feasible::claims::requested_bytes;

use super::{Report, fields};

/// Returns the name and the quantity of each resource that a list sets.
pub(crate) fn quantities(list: &ResourceList) -> impl Iterator<Item = (&str, &str)> {
    let names: [&str; 6] = Amounts::default().fields().map(|(name, _)| name);
    let extended = list.extended.iter().map(|(name, text)| (name.as_str(), text));
    let all = names.into_iter().zip(fields(list)).chain(extended);
    all.filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name, text.as_str()))
}

/// Returns the amounts above 0. Unparsable quantities are left to validation.
pub(crate) fn amounts(list: Option<&ResourceList>) -> BTreeMap<&str, u64> {
    let Some(list) = list else { return BTreeMap::new() };
    let standard: [(&str, u64); 6] = Amounts::try_from(list).unwrap_or_default().fields();
    let extended = list
        .extended
        .iter()
        .map(|(name, text)| (name.as_str(), extended_resources::parse(text).unwrap_or(0)));
    standard.into_iter().chain(extended).filter(|(_, amount)| *amount > 0).collect()
}

/// Requests and limits as numbers. A limit also serves as a missing request.
#[derive(Clone, Default, PartialEq)]
pub(super) struct ResourceTotals<'a> {
    requests: BTreeMap<&'a str, u64>,
    limits: BTreeMap<&'a str, u64>,
}

impl<'a> ResourceTotals<'a> {
    pub(super) fn new(resources: Option<&'a Resources>) -> Self {
        let Some(resources) = resources else { return Self::default() };
        let limits = amounts(resources.limits.as_ref());
        let mut requests = limits.clone();
        requests.extend(amounts(resources.requests.as_ref()));
        Self { requests, limits }
    }

    /// Returns the most that the pod needs at one time: an init container runs only with the
    /// sidecar containers before it.
    fn of_pod(spec: &'a PodSpec) -> Self {
        let mut running = Self::new(spec.resources.as_ref());
        let mut peak = Self::default();
        let init = spec.init_containers.iter().map(|init| (init, init.restart_policy == "Always"));
        let main = spec.containers.iter().map(|container| (container, true));
        for (container, keeps_running) in init.chain(main) {
            let mut total = Self::new(container.resources.as_ref());
            total.combine(&running, u64::saturating_add);
            peak.combine(&total, u64::max);
            if keeps_running {
                running = total;
            }
        }
        peak
    }

    fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        for (own, other) in
            [(&mut self.requests, &other.requests), (&mut self.limits, &other.limits)]
        {
            for (name, amount) in other {
                let total = own.entry(name).or_default();
                *total = operation(*total, *amount);
            }
        }
    }
}

pub(super) fn check_pod(range: &str, item: &LimitRangeItem, spec: &PodSpec, report: &mut Report) {
    if item.r#type == "Pod" {
        check_totals(range, item, "spec.resources", &ResourceTotals::of_pod(spec), report);
    } else if item.r#type == "Container" {
        for (list, containers) in
            [("containers", &spec.containers), ("initContainers", &spec.init_containers)]
        {
            for (index, container) in containers.iter().enumerate() {
                let field = format!("spec.{list}[{index}].resources");
                let totals = ResourceTotals::new(container.resources.as_ref());
                check_totals(range, item, &field, &totals, report);
            }
        }
    }
}

fn check_totals(
    range: &str,
    item: &LimitRangeItem,
    field: &str,
    totals: &ResourceTotals<'_>,
    report: &mut Report,
) {
    let request = |name: &str| totals.requests.get(name).copied().unwrap_or(0);
    let limit = |name: &str| totals.limits.get(name).copied().unwrap_or(0);
    let minimums = amounts(item.min.as_ref());
    for (name, minimum) in item.min.iter().flat_map(quantities) {
        if minimums.get(name).is_some_and(|min| request(name) < *min) {
            report_minimum(range, format!("{field}.requests.{name}"), minimum, report);
        }
    }
    let maximums = amounts(item.max.as_ref());
    for (name, maximum) in item.max.iter().flat_map(quantities) {
        let (list, problem) = match maximums.get(name) {
            Some(max) if limit(name) > *max => ("limits", "is more than"),
            Some(max) if request(name) > *max => ("requests", "is more than"),
            // For GPUs and extended resources, 0 means none instead of no limit.
            None if (name == "gpu" || extended_resources::is_name(name)) && limit(name) > 0 => {
                ("limits", "is more than")
            }
            _ if extended_resources::is_name(name) => continue,
            Some(_) if limit(name) == 0 => ("limits", "is missing, so usage could exceed"),
            _ => continue,
        };
        report_maximum(range, format!("{field}.{list}.{name}"), problem, maximum, report);
    }
    for (name, text) in item.max_limit_request_ratio.iter().flat_map(quantities) {
        // Thousandths, so that a limit at exactly the ratio is not lost to rounding.
        let ratio = (autoscaling::quantity(text).unwrap_or(1.0) * 1_000.0).round() as u64;
        let allowed = u128::from(request(name)) * u128::from(ratio);
        let problem = match u128::from(limit(name)) * 1_000 {
            0 => "is missing, so usage could exceed",
            limit if limit > allowed => "is more than",
            _ => continue,
        };
        let maximum = format!("{text} times the request");
        report_maximum(range, format!("{field}.limits.{name}"), problem, &maximum, report);
    }
}

pub(super) fn check_claim(
    range: &str,
    item: &LimitRangeItem,
    claim: &PersistentVolumeClaim,
    report: &mut Report,
) {
    let field = || "spec.resources.requests.storage".to_owned();
    let size = requested_bytes(claim);
    if item.min_storage.parse().is_ok_and(|Bytes(min)| size < min) {
        report_minimum(range, field(), &item.min_storage, report);
    }
    if item.max_storage.parse().is_ok_and(|Bytes(max)| size > max) {
        report_maximum(range, field(), "is more than", &item.max_storage, report);
    }
}

fn report_minimum(range: &str, field: String, minimum: &str, report: &mut Report) {
    let problem = format!("is less than {minimum}, the minimum of LimitRange {range:?}");
    report.add(field, problem, format!("request {minimum} or more"));
}

fn report_maximum(range: &str, field: String, problem: &str, maximum: &str, report: &mut Report) {
    let problem = format!("{problem} {maximum}, the maximum of LimitRange {range:?}");
    report.add(field, problem, format!("use {maximum} or less"));
}
