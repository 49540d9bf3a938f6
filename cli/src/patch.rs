//! The types of patches that kubectl has, and what they make of an object. Knows no server.

pub(crate) mod operations;
pub(crate) mod strategic;

use clap::ValueEnum;
use serde_json::Value;

/// How a patch is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Type {
    /// As merge, but containers, variables, ports, volumes and their like are merged item by item.
    Strategic,
    /// A JSON merge patch (RFC 7386): null removes, and a list replaces the list.
    Merge,
    /// A list of operations (RFC 6902).
    Json,
}

/// The merge patch that leads from one to the other.
pub(crate) fn difference(before: &Value, after: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (before, after) else { return after.clone() };
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value));
    let changed = changed.map(|(name, value)| (name.clone(), difference(&before[name], value)));
    Value::Object(gone.map(|name| (name.clone(), Value::Null)).chain(changed).collect())
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;
    use serde_json::json;

    use super::*;

    #[test]
    fn servers_are_sent_only_what_has_changed() {
        let before = json!({"spec": {"a": 1, "b": [1], "c": {"d": 1}}, "status": {"e": 1}});
        let after = json!({"spec": {"a": 1, "b": [1, 2], "f": {"g": 1}}, "status": {"e": 1}});
        let patch = difference(&before, &after);
        assert_eq!(patch, json!({"spec": {"b": [1, 2], "c": null, "f": {"g": 1}}}));
        assert_eq!(manifest::merge_patch(before, &patch), after);
    }
}
