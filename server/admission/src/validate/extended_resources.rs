//! Validates the extended resources of pods and nodes.

use boss_proto::{
    extended_resources::{is_name, parse},
    v1::{ResourceList, Resources},
};

use super::Report;

/// An extended resource cannot be overcommitted, so a request needs an equal limit.
pub(super) fn check(field: &str, resources: &Resources, report: &mut Report) {
    for (name, list) in [("limits", &resources.limits), ("requests", &resources.requests)] {
        if let Some(list) = list.as_ref().filter(|list| !list.extended.is_empty()) {
            check_list(&format!("{field}.{name}"), list, report);
        }
    }
    for (name, request) in resources.requests.iter().flat_map(|list| &list.extended) {
        let hint = "an extended resource cannot be overcommitted: set both to the same number";
        match resources.limits.as_ref().and_then(|list| list.extended.get(name)) {
            None => report.add(format!("{field}.limits"), format!("lacks {name}"), hint),
            Some(limit) if parse(limit) != parse(request) => {
                report.add(
                    format!("{field}.requests"),
                    format!("differs from the limit of {name}"),
                    hint,
                );
            }
            Some(_) => {}
        }
    }
}

pub(super) fn check_list(field: &str, list: &ResourceList, report: &mut Report) {
    for (name, amount) in &list.extended {
        let field = format!("{field}[{name}]");
        if !is_name(name) {
            report.add(
                field,
                "is not an extended resource",
                "use a name such as example.com/dongle",
            );
        } else if let Err(error) = parse(amount) {
            report.add(field, error, "use a whole number");
        }
    }
}
