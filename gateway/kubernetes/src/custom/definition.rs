//! The defaults, status and validation of CustomResourceDefinitions.

mod checks;

use boss_proto::{custom, v1::CustomObject};
use serde_json::{Value, json};

pub use self::checks::{check, check_stored_versions};
use crate::columns::rfc3339;

/// The schema of CustomResourceDefinitions themselves. [`check`] does what it cannot express.
pub(super) fn schema() -> Value {
    boss_proto::manifest::value_from_yaml(include_str!("definition/schema.yaml"))
        .expect("the file is valid YAML")
}

/// Sets the default names and the status of a definition that matches its schema. A definition is
/// established by the write that stores it.
pub fn complete(object: &mut CustomObject, now_seconds: i64) {
    let mut value = custom::content(object);
    let Some(Value::Object(names)) = value.pointer_mut("/spec/names") else { return };
    names.retain(|_, value| *value != "" && *value != json!([]));
    let kind = names.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    names.entry("singular").or_insert_with(|| kind.to_lowercase().into());
    names.entry("listKind").or_insert_with(|| format!("{kind}List").into());
    if let Value::Object(spec) = &mut value["spec"] {
        spec.retain(|name, value| name != "preserveUnknownFields" || *value == true);
    }

    // Kubernetes omits empty lists.
    let versions = value["spec"]["versions"].as_array_mut().into_iter().flatten();
    for version in versions.filter_map(Value::as_object_mut) {
        version.retain(|_, field| !field.as_array().is_some_and(Vec::is_empty));
    }

    let mut stored = value["status"]["storedVersions"].as_array().cloned().unwrap_or_default();
    for version in value["spec"]["versions"].as_array().into_iter().flatten() {
        if version["storage"] == true && !stored.contains(&version["name"]) {
            stored.push(version["name"].clone());
        }
    }
    let condition = |name: &str, reason: &str, message: &str| {
        json!({
            "type": name, "status": "True", "reason": reason, "message": message,
            "lastTransitionTime": rfc3339(now_seconds),
        })
    };
    let conditions = value["status"]["conditions"].as_array().cloned().unwrap_or_else(|| {
        vec![
            condition("NamesAccepted", "NoConflicts", "no conflicts found"),
            condition(
                "Established",
                "InitialNamesAccepted",
                "the initial names have been accepted",
            ),
        ]
    });
    value["status"] = json!({"acceptedNames": value["spec"]["names"], "conditions": conditions, "storedVersions": stored});
    custom::set_content(object, value);
}
