//! Kubernetes' strategic merge patch: a merge patch in which some lists are merged item by item. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

/// The field that tells the items of a list apart, by the list's name; the first one that an item has counts.
const KEYS: [(&str, &[&str]); 12] = [
    ("conditions", &["type"]),
    ("containers", &["name"]),
    ("env", &["name"]),
    ("hostAliases", &["ip"]),
    ("imagePullSecrets", &["name"]),
    ("initContainers", &["name"]),
    ("ownerReferences", &["uid"]),
    ("ports", &["containerPort", "port"]),
    ("rlimits", &["type"]),
    ("topologySpreadConstraints", &["topologyKey"]),
    ("volumeMounts", &["mountPath"]),
    ("volumes", &["name"]),
];
/// Each item of it is its own name.
const SET: &str = "finalizers";
const DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";

/// Whether a merge patch of the same text would do something else.
pub(crate) fn differs_from_merge(patch: &Value) -> bool {
    patch.as_object().into_iter().flatten().any(|(name, value)| {
        let is_merged = name == SET || keys_of(name).is_some();
        matches!(&**name, DIRECTIVE | RETAIN_KEYS)
            || (is_merged && value.as_array().is_some_and(|items| !items.is_empty()))
            || differs_from_merge(value)
    })
}

/// The object with what the patch says.
pub(crate) fn apply(object: Value, patch: &Value) -> Result<Value, String> {
    let Value::Object(said) = patch else { return Ok(patch.clone()) };
    let mut fields = match (directive(patch)?, object) {
        (Some(Directive::Delete), _) => return Ok(Value::Null),
        (None, Value::Object(fields)) => fields,
        _ => Map::new(),
    };
    if let Some(Value::Array(kept)) = said.get(RETAIN_KEYS) {
        let kept: BTreeSet<_> = kept.iter().filter_map(Value::as_str).collect();
        fields.retain(|name, _| kept.contains(&**name));
    }
    for (name, value) in
        said.iter().filter(|(name, _)| !matches!(&***name, DIRECTIVE | RETAIN_KEYS))
    {
        let before = fields.remove(name).unwrap_or_default();
        let after = match value {
            Value::Array(items) => apply_list(name, before, items)?.into(),
            value => apply(before, value)?,
        };
        if !after.is_null() {
            fields.insert(name.clone(), after);
        }
    }
    Ok(fields.into())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Directive {
    Delete,
    Replace,
}

fn directive(patch: &Value) -> Result<Option<Directive>, String> {
    match patch.get(DIRECTIVE) {
        None => Ok(None),
        Some(word) if word == "delete" => Ok(Some(Directive::Delete)),
        Some(word) if word == "replace" => Ok(Some(Directive::Replace)),
        Some(word) => Err(format!("{DIRECTIVE} is {word}: delete and replace are possible")),
    }
}

fn keys_of(list: &str) -> Option<&'static [&'static str]> {
    KEYS.iter().find(|(name, _)| *name == list).map(|(_, keys)| *keys)
}

fn apply_list(list: &str, before: Value, said: &[Value]) -> Result<Vec<Value>, String> {
    let replaces = |item: &Value| {
        item[DIRECTIVE] == "replace" && item.as_object().is_some_and(|fields| fields.len() == 1)
    };
    let is_whole = said.is_empty() || said.iter().any(replaces);
    let said = said.iter().filter(|item| !replaces(item));
    let mut items = match before {
        Value::Array(items) if !is_whole => items,
        _ => Vec::new(),
    };
    if list == SET {
        let there: BTreeSet<_> = items.iter().map(Value::to_string).collect();
        let new: Vec<_> = said.filter(|item| !there.contains(&item.to_string())).cloned().collect();
        return Ok([items, new].concat());
    }
    let Some(keys) = keys_of(list) else { return Ok(said.cloned().collect()) };
    // Where the items are, by a key and its value. Deleted ones stay as null until the end, so that no place moves.
    let mut places: BTreeMap<(&str, String), Vec<usize>> = BTreeMap::new();
    for (place, item) in items.iter().enumerate() {
        for key in keys {
            places.entry((*key, item[*key].to_string())).or_default().push(place);
        }
    }
    for item in said {
        let key = keys.iter().find(|key| !item[**key].is_null()).ok_or_else(|| {
            format!("an item of {list} has no {}, by which it is found", keys.join(" or "))
        })?;
        let named = places.entry((*key, item[*key].to_string())).or_default();
        match place_of(item, named, &items) {
            Some(place) => items[place] = apply(items[place].take(), item)?,
            None => {
                named.push(items.len());
                items.push(apply(Value::Null, item)?);
            }
        }
    }
    items.retain(|item| !item.is_null());
    Ok(items)
}

/// Which of the places with its name the item means. One number may be a port of TCP and one of UDP, which kubectl mistakes for
/// each other.
fn place_of(item: &Value, named: &[usize], items: &[Value]) -> Option<usize> {
    let protocol = |item: &Value| item["protocol"].as_str().unwrap_or("TCP").to_owned();
    let mut named = named.iter().copied().filter(|place| !items[*place].is_null());
    let same = named.clone().find(|place| protocol(&items[*place]) == protocol(item));
    same.or_else(|| named.next().filter(|_| item["protocol"].is_null()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_patch_of_one_container_leaves_the_rest_of_it_and_the_others() {
        let spec = |image: &str| json!({"containers": [{"name": "a", "image": image, "args": ["x"]}, {"name": "b"}]});
        let patch = json!({"containers": [{"name": "a", "image": "2"}]});
        assert!(differs_from_merge(&json!({"spec": patch})));
        assert_eq!(apply(spec("1"), &patch), Ok(spec("2")));
        assert!(!differs_from_merge(&json!({"spec": {"replicas": 1, "args": ["y"], "env": []}})));
        let unnamed = apply(spec("1"), &json!({"containers": [{"image": "2"}]}));
        assert!(unnamed.unwrap_err().contains("containers has no name"));
    }

    #[test]
    fn lists_are_merged_emptied_and_replaced_as_the_patch_says() {
        let (a, b) = (json!({"name": "a"}), json!({"name": "b"}));
        let (tcp, udp) =
            (json!({"port": 53, "protocol": "TCP"}), json!({"port": 53, "protocol": "UDP"}));
        for (list, before, patch, after) in [
            ("env", json!([a]), json!([b]), json!([a, b])),
            ("env", json!([a, b]), json!([{"name": "a", "$patch": "delete"}]), json!([b])),
            ("env", json!([a]), json!([{"name": "b", "$patch": "delete"}]), json!([a])),
            ("env", json!([a]), json!([b, {"$patch": "replace"}]), json!([b])),
            ("env", json!([a]), json!([]), json!([])),
            (
                "env",
                json!([{"name": "a", "value": "1"}]),
                json!([{"name": "a", "value": null}]),
                json!([a]),
            ),
            (
                "volumes",
                json!([{"name": "a", "x": 1}]),
                json!([{"name": "a", "$retainKeys": ["name"]}]),
                json!([a]),
            ),
            ("args", json!(["a"]), json!(["b"]), json!(["b"])),
            ("finalizers", json!(["a"]), json!(["b", "a"]), json!(["a", "b"])),
            ("ports", json!([tcp]), json!([udp]), json!([tcp, udp])),
            ("ports", json!([udp]), json!([{"port": 53}]), json!([udp])),
        ] {
            let patched = apply(json!({list: before}), &json!({list: patch}));
            assert_eq!(patched, Ok(json!({list: after})), "{patch}");
        }
    }
}
