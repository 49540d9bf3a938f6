//! Sets of fields in the FieldsV1 format, and the merges of server-side apply. The schema decides
//! which lists and maps are merged, and by which keys.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::LazyLock,
};

use boss_schema::{ListType, Node, Schema};
use serde_json::{Map, Value, json};

static METADATA: LazyLock<Schema> = LazyLock::new(|| {
    let owner = json!({
        "type": "object", "x-kubernetes-map-type": "atomic",
        "required": ["uid"], "properties": {"uid": {"type": "string"}},
    });
    let schema = json!({"type": "object", "properties": {
        "finalizers": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "ownerReferences": {
            "type": "array", "items": owner,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["uid"],
        },
    }});
    Schema::compile(&schema).expect("the schema above is valid")
});

/// The schema of a value. Without one, maps are merged and lists are replaced.
#[derive(Clone, Copy)]
pub(super) struct Shape<'s> {
    node: Option<&'s Node>,
    is_root: bool,
}

impl<'s> Shape<'s> {
    pub(super) fn root(schema: Option<&'s Schema>) -> Self {
        Self { node: schema.map(Schema::root), is_root: true }
    }

    fn child(self, key: &str) -> Self {
        let node = match key.strip_prefix("f:") {
            Some("metadata") if self.is_root => Some(METADATA.root()),
            Some(name) => self.node.and_then(|node| node.field(name)),
            None => self.node.and_then(Node::items),
        };
        Self { node, is_root: false }
    }

    /// Returns the parts of a value with their keys, in order, or `None` if it is atomic.
    fn parts(self, value: &Value) -> Option<Vec<(String, &Value)>> {
        match value {
            Value::Object(fields)
                if self.is_root || !self.node.is_some_and(Node::is_atomic_map) =>
            {
                Some(fields.iter().map(|(name, value)| (format!("f:{name}"), value)).collect())
            }
            Value::Array(items) => {
                let list = self.node.filter(|node| *node.list_type() != ListType::Atomic)?;
                let parts: Vec<_> = items.iter().map(|item| (item_key(list, item), item)).collect();
                // Duplicates are left for validation to report.
                let are_unique =
                    parts.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len() == items.len();
                are_unique.then_some(parts)
            }
            _ => None,
        }
    }

    /// Merges an applied value into a live one.
    pub(super) fn merge(self, live: &Value, desired: &Value) -> Value {
        let parts = self
            .parts(live)
            .zip(self.parts(desired))
            .filter(|_| live.is_array() == desired.is_array());
        let Some((live_parts, desired_parts)) = parts else { return desired.clone() };
        let applied: BTreeSet<_> = desired_parts.iter().map(|(key, _)| key).collect();
        // Applied items take the manifest's order. The others stay before the item that they preceded.
        let mut existing = HashMap::new();
        let mut others = Vec::new();
        for (key, value) in live_parts {
            if applied.contains(&key) {
                existing.insert(key, (value, std::mem::take(&mut others)));
            } else {
                others.push((key, value.clone()));
            }
        }
        let mut merged = Vec::new();
        for (key, value) in desired_parts {
            if existing.is_empty() {
                merged.append(&mut others);
            }
            let (live, preceding) = existing.remove(&key).unwrap_or((&Value::Null, Vec::new()));
            merged.extend(preceding);
            let value = self.child(&key).merge(live, value);
            merged.push((key, value));
        }
        assemble(desired, merged.into_iter().chain(others))
    }

    /// Returns the value without the fields in `previous` that no field manager owns any more.
    pub(super) fn remove_unowned(self, value: &Value, previous: &Fields, owned: &Fields) -> Value {
        let Some(parts) = self.parts(value) else { return value.clone() };
        let nothing = Fields::default();
        let kept = parts.into_iter().filter_map(|(key, part)| {
            let Some(previous) = previous.children.get(&key) else {
                return Some((key, part.clone()));
            };
            let is_metadata = self.is_root && key == "f:metadata";
            let owned = owned.children.get(&key).or(is_metadata.then_some(&nothing))?;
            let mut part = self.child(&key).remove_unowned(part, previous, owned);
            // An item that stays keeps its key fields.
            if let (Value::Object(fields), Some(text)) = (&mut part, key.strip_prefix("k:")) {
                fields.extend(serde_json::from_str::<Map<String, Value>>(text).unwrap_or_default());
            }
            Some((key, part))
        });
        assemble(value, kept)
    }
}

fn item_key(list: &Node, item: &Value) -> String {
    let (prefix, mut key) = match list.list_type() {
        ListType::Map(names) => {
            let field = |name: &String| {
                let value =
                    item.get(name).or_else(|| list.items()?.field(name)?.default_value())?;
                Some((name.clone(), value.clone()))
            };
            ('k', Value::Object(names.iter().filter_map(field).collect()))
        }
        ListType::Set | ListType::Atomic => ('v', item.clone()),
    };
    key.sort_all_objects();
    format!("{prefix}:{key}")
}

/// Builds a list or a map, whichever `original` is.
fn assemble(original: &Value, parts: impl Iterator<Item = (String, Value)>) -> Value {
    if original.is_array() {
        return parts.map(|(_, value)| value).collect();
    }
    Value::Object(parts.map(|(key, value)| (key["f:".len()..].to_owned(), value)).collect())
}

/// A set of fields, as a tree without empty subtrees.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Fields {
    is_member: bool,
    children: BTreeMap<String, Fields>,
}

impl Fields {
    /// The fields that a manifest specifies: its leaves and its list items.
    pub(super) fn applied(value: &Value, shape: Shape<'_>) -> Self {
        let Some(parts) = shape.parts(value) else { return Self::new(true, []) };
        let is_empty_map = parts.is_empty() && value.is_object() && !shape.is_root;
        Self::new(
            is_empty_map,
            parts.into_iter().map(|(key, part)| {
                let mut child = Self::applied(part, shape.child(&key));
                child.is_member |= value.is_array();
                (key, child)
            }),
        )
    }

    /// The fields that were added or changed.
    pub(super) fn changed(before: Option<&Value>, after: &Value, shape: Shape<'_>) -> Self {
        let Some(parts) = shape.parts(after) else { return Self::new(before != Some(after), []) };
        let old: Option<HashMap<_, _>> =
            before.and_then(|before| shape.parts(before)).map(HashMap::from_iter);
        Self::new(
            old.is_none(),
            parts.into_iter().map(|(key, part)| {
                let before = old.as_ref().and_then(|old| old.get(&key).copied());
                let child = Self::changed(before, part, shape.child(&key));
                (key, child)
            }),
        )
    }

    fn new(is_member: bool, children: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self {
            is_member,
            children: children.into_iter().filter(|(_, child)| !child.is_empty()).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.is_member |= other.is_member;
        for (key, child) in &other.children {
            self.children.entry(key.clone()).or_default().add(child);
        }
    }

    /// Removes the members of `other`, and returns those that were in this set.
    pub(super) fn remove(&mut self, other: &Self) -> Self {
        let was_member = self.is_member && other.is_member;
        self.is_member &= !other.is_member;
        let children = self
            .children
            .iter_mut()
            .filter_map(|(key, child)| Some((key.clone(), child.remove(other.children.get(key)?))));
        let removed = Self::new(was_member, children);
        self.children.retain(|_, child| !child.is_empty());
        removed
    }

    /// Appends the paths of the members, such as `.spec.ports[name="web"].port`, up to `max` in total.
    pub(super) fn list_paths(&self, prefix: &str, max: usize, paths: &mut Vec<String>) {
        if self.is_member {
            paths.push(prefix.to_owned());
        }
        for (key, child) in &self.children {
            if paths.len() >= max {
                return;
            }
            child.list_paths(&format!("{prefix}{}", path_step(key)), max, paths);
        }
    }

    pub(super) fn from_json(value: &Value) -> Self {
        let children = value.as_object().into_iter().flatten().filter(|(key, _)| *key != ".");
        Self::new(
            value.get(".").is_some(),
            children.map(|(key, value)| {
                let mut child = Self::from_json(value);
                child.is_member |= child.children.is_empty();
                (key.clone(), child)
            }),
        )
    }

    pub(super) fn to_json(&self) -> Value {
        let own =
            (self.is_member && !self.children.is_empty()).then(|| (".".to_owned(), json!({})));
        let children = self.children.iter().map(|(key, child)| (key.clone(), child.to_json()));
        Value::Object(own.into_iter().chain(children).collect())
    }
}

fn path_step(key: &str) -> String {
    match key.split_once(':').unwrap_or_default() {
        ("k", text) => {
            let fields: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
            let fields: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", fields.join(","))
        }
        ("v", text) => format!("[={text}]"),
        (_, name) => format!(".{name}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object() -> impl Strategy<Value = Value> {
        let spec = (0..3_u8).prop_map(Value::from).prop_recursive(3, 12, 3, |inner| {
            prop::collection::btree_map("[a-c]", inner, 0..3).prop_map(Value::from_iter)
        });
        let finalizers = prop::sample::subsequence(vec!["a", "b", "c", "d"], 0..4).prop_shuffle();
        (spec, finalizers).prop_map(
            |(spec, finalizers)| json!({"metadata": {"finalizers": finalizers}, "spec": spec}),
        )
    }

    proptest! {
        #[test]
        fn a_merge_contains_the_manifest_and_is_idempotent(live in object(), desired in object()) {
            let shape = Shape::root(None);
            let merged = shape.merge(&live, &desired);
            prop_assert!(Fields::changed(Some(&merged), &desired, shape).is_empty());
            prop_assert_eq!(shape.merge(&merged, &desired), merged);
        }

        #[test]
        fn a_set_survives_its_json_form(value in object()) {
            let fields = Fields::applied(&value, Shape::root(None));
            prop_assert_eq!(Fields::from_json(&fields.to_json()), fields);
        }
    }
}
