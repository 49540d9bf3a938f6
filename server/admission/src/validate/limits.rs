//! Validation of LimitRanges.

use boss_proto::{
    autoscaling, extended_resources,
    quantity::{Amounts, Bytes},
    v1::{LimitRange, LimitRangeItem},
};

use super::Report;
use crate::limits::bounds::{amounts, quantities};

/// The maximum number of items, which is enough to express any range.
const ITEMS_MAX: usize = 16;

pub(crate) fn check(range: &LimitRange, report: &mut Report) {
    let items = range.spec.as_ref().map_or(&[][..], |spec| &spec.limits);
    if items.len() > ITEMS_MAX {
        report.add(
            "spec.limits",
            format!("has {} items", items.len()),
            format!("use at most {ITEMS_MAX}"),
        );
    }
    for (index, item) in items.iter().enumerate() {
        check_item(&format!("spec.limits[{index}]"), item, report);
    }
}

fn check_item(field: &str, item: &LimitRangeItem, report: &mut Report) {
    if !matches!(&*item.r#type, "Container" | "Pod" | "PersistentVolumeClaim") {
        let hint = "use Container, Pod or PersistentVolumeClaim";
        report.add(format!("{field}.type"), format!("is {:?}", item.r#type), hint);
    }
    let ascending = [
        ("min", &item.min),
        ("defaultRequest", &item.default_request),
        ("defaultLimit", &item.default_limit),
        ("max", &item.max),
    ];
    for (index, (name, list)) in ascending.into_iter().enumerate() {
        let Some(list) = list else { continue };
        if item.r#type != "Container" && name.starts_with("default") {
            report.add(format!("{field}.{name}"), "is for containers only", "");
        }
        if let Err(error) = Amounts::try_from(list) {
            let hint = "use a quantity such as 500m, 2, 64Mi or 1G";
            report.add(format!("{field}.{name}.{}", error.field), &error.source, hint);
        }
        for (resource, text) in &list.extended {
            let parsed = extended_resources::parse(text).map(drop);
            report.check(format!("{field}.{name}[{resource:?}]"), parsed);
        }
        for (higher_name, higher) in &ascending[index + 1..] {
            let higher = amounts(higher.as_ref());
            for (resource, amount) in amounts(Some(list)) {
                if higher.get(resource).is_some_and(|higher| amount > *higher) {
                    let problem = format!("is more than {higher_name}");
                    report.add(format!("{field}.{name}.{resource}"), problem, "");
                }
            }
        }
    }
    for (resource, text) in item.max_limit_request_ratio.iter().flat_map(quantities) {
        if autoscaling::quantity(text).is_none_or(|ratio| ratio < 1.0) {
            let field = format!("{field}.maxLimitRequestRatio.{resource}");
            report.add(field, format!("is {text:?}"), "use a number of at least 1");
        }
    }
    check_storage(field, item, report);
}

fn check_storage(field: &str, item: &LimitRangeItem, report: &mut Report) {
    let is_claim = item.r#type == "PersistentVolumeClaim";
    if is_claim && item.min_storage.is_empty() && item.max_storage.is_empty() {
        report.add(field, "does not limit storage", "set a minimum or maximum for storage");
    }
    let sizes = [("minStorage", &item.min_storage), ("maxStorage", &item.max_storage)];
    for (name, text) in sizes.into_iter().filter(|(_, text)| !text.is_empty()) {
        report.check(format!("{field}.{name}"), text.parse::<Bytes>().map(drop));
        if !is_claim {
            let hint = "use the type PersistentVolumeClaim";
            report.add(format!("{field}.{name}"), "is for claims only", hint);
        }
    }
    if let (Ok(Bytes(min)), Ok(Bytes(max))) = (item.min_storage.parse(), item.max_storage.parse())
        && min > max
    {
        report.add(format!("{field}.minStorage"), "is more than maxStorage", "");
    }
}
