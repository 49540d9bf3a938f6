//! Kubernetes shows the aggregated rules of a ClusterRole among its own.

use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{ClusterRole, Object},
};
use serde_json::Value;

use crate::{Form, export::export_stored};

/// Appends the aggregated rules to an exported role.
pub(crate) fn add_rules(stored: &Object, form: Form, exported: &mut Value) {
    let added = added_rules(stored, form);
    if !added.is_empty() {
        let own = exported["rules"].as_array().cloned().unwrap_or_default();
        exported["rules"] = [own, added].concat().into();
    }
}

/// Removes the aggregated rules from an edited role. As its own, they would outlive their source.
pub(crate) fn remove_rules(stored: &Object, form: Form, edited: &mut Value) {
    if let Some(Value::Array(rules)) = edited.get_mut("rules") {
        for added in added_rules(stored, form) {
            if let Some(index) = rules.iter().rposition(|rule| *rule == added) {
                rules.remove(index);
            }
        }
    }
}

fn added_rules(stored: &Object, form: Form) -> Vec<Value> {
    let role = ClusterRole::from_object(stored)
        .filter(|role| form.is_kubernetes() && !role.aggregated_rules.is_empty());
    let Some(role) = role else { return Vec::new() };
    let rules =
        role.aggregated_rules.iter().filter(|rule| !role.rules.contains(rule)).cloned().collect();
    let added = ClusterRole { rules, ..ClusterRole::default() }.into_object();
    export_stored(&added, Form::preferred(Kind::ClusterRole))["rules"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}
