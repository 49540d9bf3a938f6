//! Validation of Events, Leases and ConfigMaps.

use boss_proto::{
    limits::{
        CONFIG_KEY_LEN_MAX, CONFIG_MAP_BYTES_MAX, LEASE_HOLDER_BYTES_MAX, LEASE_SECONDS_MAX,
        LEASE_SECONDS_MIN,
    },
    size,
    v1::{ConfigMap, Event, Lease},
};

use super::Report;

/// The maximum length of an event message. Longer text belongs in a log.
const MESSAGE_BYTES_MAX: usize = 4 * 1024;
const REASON_BYTES_MAX: usize = 128;

pub(crate) fn check_event(event: &Event, report: &mut Report) {
    match &event.involved_object {
        None => {
            report.add("involvedObject", "is missing", "specify the object that the event is about")
        }
        Some(object) => {
            if object.name.is_empty() {
                report.add("involvedObject.name", "is empty", "");
            }
        }
    }
    if event.reason.len() > REASON_BYTES_MAX || event.reason.contains(char::is_control) {
        report.add(
            "reason",
            format!("is not one line of at most {REASON_BYTES_MAX} bytes"),
            "use a CamelCase word",
        );
    }
    if event.message.len() > MESSAGE_BYTES_MAX {
        report.add(
            "message",
            format!("has {} bytes, the limit is {MESSAGE_BYTES_MAX}", event.message.len()),
            "",
        );
    }
    if !matches!(event.r#type.as_str(), "" | "Normal" | "Warning") {
        report.add("type", format!("is {:?}", event.r#type), "use Normal or Warning");
    }
}

pub(crate) fn check_lease(lease: &Lease, report: &mut Report) {
    let spec = lease.spec.clone().unwrap_or_default();
    if spec.persistent {
        return report
            .check("spec.durationSeconds", i32::try_from(spec.duration_seconds).map(drop));
    }
    if spec.holder.is_empty() {
        report.add("spec.holder", "is empty", "set the holder, or delete the lease to release it");
    }
    if spec.holder.len() > LEASE_HOLDER_BYTES_MAX {
        let problem =
            format!("has {} bytes, the limit is {LEASE_HOLDER_BYTES_MAX}", spec.holder.len());
        report.add("spec.holder", problem, "");
    }
    if !(LEASE_SECONDS_MIN..=LEASE_SECONDS_MAX).contains(&spec.duration_seconds) {
        let hint = format!("use {LEASE_SECONDS_MIN} to {LEASE_SECONDS_MAX}");
        report.add("spec.durationSeconds", format!("is {}", spec.duration_seconds), hint);
    }
}

/// Validates a ConfigMap, whose keys become file names and environment variables.
pub(crate) fn check_config_map(map: &ConfigMap, report: &mut Report) {
    let texts = map.data.keys().map(|key| ("data", key));
    let bytes = map.binary_data.keys().map(|key| ("binaryData", key));
    for (field, key) in texts.chain(bytes) {
        if let Some((problem, hint)) = config_key_problem(key) {
            report.add(format!("{field}[{key:?}]"), problem, hint);
        }
    }
    for key in map.binary_data.keys().filter(|key| map.data.contains_key(*key)) {
        report.add(format!("binaryData[{key:?}]"), "is also in data", "keep one of them");
    }
    let bytes = size::of_config_map(map);
    if bytes > CONFIG_MAP_BYTES_MAX {
        let problem =
            format!("has {bytes} bytes in its values, the limit is {CONFIG_MAP_BYTES_MAX}");
        report.add("data", problem, "split it, or keep larger files in an image or a volume");
    }
}

pub(super) fn config_key_problem(key: &str) -> Option<(String, &'static str)> {
    let is_file_name =
        key.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
    match key {
        "" => Some(("has an empty key".to_owned(), "specify a key")),
        "." | ".." => Some(("is not a valid file name".to_owned(), "choose another key")),
        _ if key.len() > CONFIG_KEY_LEN_MAX => Some((
            format!("has a key of {} characters, the limit is {CONFIG_KEY_LEN_MAX}", key.len()),
            "shorten it",
        )),
        _ if !is_file_name => Some((
            "has characters that are not allowed in a file name".to_owned(),
            "use letters, digits, '-', '_' and '.'",
        )),
        _ => None,
    }
}
