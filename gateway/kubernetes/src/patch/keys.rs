//! The table of merge keys, shared by strategic merge patches, server-side apply and OpenAPI. Every
//! other list is atomic.

use std::{borrow::Cow, collections::BTreeSet};

use serde_json::{Map, Value};

/// The fields that identify an item in a list.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MergeKey {
    pub field: &'static str,
    /// A second field, with its default. Clients that compute strategic merge patches know only the first.
    pub second: Option<(&'static str, &'static str)>,
}

const fn keyed_by(field: &'static str) -> MergeKey {
    MergeKey { field, second: None }
}

const PROTOCOL: Option<(&str, &str)> = Some(("protocol", "TCP"));

/// Merge keys by list field name, for both the Boss and the Kubernetes form. If a name has two
/// rows, the key field that is present in the items selects the row.
static KEYS: [(&str, MergeKey); 22] = [
    ("addresses", keyed_by("type")),
    ("conditions", keyed_by("type")),
    ("containers", keyed_by("name")),
    ("env", keyed_by("name")),
    ("ephemeralContainers", keyed_by("name")),
    ("hostAliases", keyed_by("ip")),
    ("hostIPs", keyed_by("ip")),
    ("imagePullSecrets", keyed_by("name")),
    ("initContainers", keyed_by("name")),
    ("matchConditions", keyed_by("name")),
    ("ownerReferences", keyed_by("uid")),
    ("podIPs", keyed_by("ip")),
    ("ports", MergeKey { field: "containerPort", second: PROTOCOL }),
    ("ports", MergeKey { field: "port", second: PROTOCOL }),
    ("rlimits", keyed_by("type")),
    ("schedulingGates", keyed_by("name")),
    ("secrets", keyed_by("name")),
    (
        "topologySpreadConstraints",
        MergeKey { field: "topologyKey", second: Some(("whenUnsatisfiable", "DoNotSchedule")) },
    ),
    ("variables", keyed_by("name")),
    ("volumeMounts", keyed_by("mountPath")),
    ("volumes", keyed_by("name")),
    ("webhooks", keyed_by("name")),
];

/// Whether each item of the list is its own key.
pub(crate) fn is_set(list: &str) -> bool {
    list == "finalizers"
}

/// Returns whether the field holds mutually exclusive alternatives, so that patches list the keys
/// to retain.
pub(crate) fn retains_keys(field: &str) -> bool {
    matches!(field, "strategy" | "volumes")
}

/// Returns the possible merge keys for a list with this name.
pub(crate) fn for_list(list: &str) -> impl Iterator<Item = &'static MergeKey> {
    KEYS.iter().filter(move |(name, _)| *name == list).map(|(_, key)| key)
}

/// Returns the merge key of the list that contains this item.
pub(crate) fn for_item(list: &str, item: &Value) -> Option<&'static MergeKey> {
    for_list(list).find(|key| !item[key.field].is_null())
}

/// The name of each item, if the list has a key and no two items share it.
pub(crate) fn item_names(list: &str, items: &[Value]) -> Option<Vec<String>> {
    let name = |item| Some(for_item(list, item)?.name_of(item)?.into_owned());
    let names: Vec<String> = items.iter().map(name).collect::<Option<_>>()?;
    let are_unique = names.iter().collect::<BTreeSet<_>>().len() == names.len();
    are_unique.then_some(names)
}

impl MergeKey {
    /// The value of the first field.
    pub(crate) fn first_value<'v>(&self, item: &'v Value) -> Option<Cow<'v, str>> {
        match item.get(self.field)? {
            Value::String(text) if !text.is_empty() => Some(text.into()),
            Value::Number(number) => Some(number.to_string().into()),
            _ => None,
        }
    }

    /// Returns an item's name: `web`, or `53/UDP` with a second field.
    pub(crate) fn name_of<'v>(&self, item: &'v Value) -> Option<Cow<'v, str>> {
        let first = self.first_value(item)?;
        let Some((field, default)) = self.second else { return Some(first) };
        let second = item[field].as_str().filter(|text| !text.is_empty()).unwrap_or(default);
        Some(format!("{first}/{second}").into())
    }

    /// Converts a name from [`Self::name_of`] back into key fields.
    pub(crate) fn fields_of(&self, name: &str) -> Value {
        let mut fields = Map::new();
        let mut first = name;
        if let (Some((field, _)), Some((head, second))) = (self.second, name.rsplit_once('/')) {
            fields.insert(field.to_owned(), second.into());
            first = head;
        }
        let port = first.parse::<u32>().ok().filter(|_| self.second == PROTOCOL);
        fields.insert(self.field.to_owned(), port.map_or_else(|| first.into(), Value::from));
        fields.into()
    }

    /// Whether the field is part of the key.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.field == field || self.second.is_some_and(|(second, _)| second == field)
    }
}
