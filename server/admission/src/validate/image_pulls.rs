//! Validation of the annotations that tune image pulls. An unchanged value is not validated again.

use boss_proto::v1::{Namespace, Node, ObjectMeta};
use boss_server_objects::{nodes, warm_images};

use crate::Report;

/// Validates the number of images to pre-pull.
pub(crate) fn check_namespace(old: Option<&Namespace>, new: &Namespace, report: &mut Report) {
    let key = warm_images::ANNOTATION;
    let value = changed(key, old.and_then(|old| old.metadata.as_ref()), new.metadata.as_ref());
    if value.is_some_and(|text| warm_images::parse_count(text).is_none()) {
        let hint = format!("use 0 to {}", warm_images::COUNT_MAX);
        report.add(
            format!("metadata.annotations[{key:?}]"),
            "is not a valid number of images",
            hint,
        );
    }
}

/// Validates the pull bandwidth.
pub(crate) fn check_node(old: Option<&Node>, new: &Node, report: &mut Report) {
    let key = nodes::BANDWIDTH_ANNOTATION;
    let value = changed(key, old.and_then(|old| old.metadata.as_ref()), new.metadata.as_ref());
    if value.is_some_and(|text| nodes::parse_bandwidth(text).is_none()) {
        let hint = "give bytes per second, such as 500Mi";
        report.add(format!("metadata.annotations[{key:?}]"), "is not a positive quantity", hint);
    }
}

fn changed<'a>(
    key: &str,
    old: Option<&ObjectMeta>,
    new: Option<&'a ObjectMeta>,
) -> Option<&'a str> {
    let value = new?.annotations.get(key)?;
    (old.and_then(|old| old.annotations.get(key)) != Some(value)).then_some(value.as_str())
}
