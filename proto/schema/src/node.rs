//! The tree of a compiled schema.

use std::collections::HashMap;

use serde_json::Value;

use crate::{constraint::Constraint, error::Path, format::Format, rule::Rule};

/// The fields that every resource has, whatever its schema says.
pub(crate) const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// The value of `x-kubernetes-list-type`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ListType {
    /// The list is replaced as a whole.
    #[default]
    Atomic,
    /// The items are unique.
    Set,
    /// The items are objects that these fields identify.
    Map(Vec<String>),
}

/// The schema of one value.
#[derive(Debug, Default)]
pub struct Node {
    pub(crate) type_name: &'static str,
    pub(crate) format: Option<&'static Format>,
    /// Sorted by name. A map would take several times the memory.
    pub(crate) properties: Box<[(String, Node)]>,
    pub(crate) additional_properties: Option<Box<Node>>,
    pub(crate) items: Option<Box<Node>>,
    pub(crate) required: Box<[String]>,
    pub(crate) default: Option<Box<Value>>,
    pub(crate) constraints: Box<[Constraint]>,
    pub(crate) rules: Box<[Rule]>,
    pub(crate) list_type: ListType,
    pub(crate) is_nullable: bool,
    pub(crate) is_int_or_string: bool,
    pub(crate) is_atomic_map: bool,
    /// Whether this is the root or an embedded resource.
    pub(crate) is_resource: bool,
    pub(crate) preserves_unknown_fields: bool,
    /// Whether this node or a descendant has a default.
    pub(crate) contains_defaults: bool,
    /// Whether this node or a descendant has a rule.
    pub(crate) contains_rules: bool,
}

impl Node {
    /// The schema of a field: its property, or else `additionalProperties`.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Self> {
        match self.properties.binary_search_by(|(property, _)| property.as_str().cmp(name)) {
            Ok(index) => Some(&self.properties[index].1),
            Err(_) => self.additional_properties.as_deref(),
        }
    }

    /// The schema of a list's items.
    #[must_use]
    pub fn items(&self) -> Option<&Self> {
        self.items.as_deref()
    }

    /// The OpenAPI type, or an empty string if there is none.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        self.type_name
    }

    /// The type of a list.
    #[must_use]
    pub fn list_type(&self) -> &ListType {
        &self.list_type
    }

    /// Whether server-side apply replaces this object as a whole.
    #[must_use]
    pub fn is_atomic_map(&self) -> bool {
        self.is_atomic_map
    }

    /// The default value.
    #[must_use]
    pub fn default_value(&self) -> Option<&Value> {
        self.default.as_deref()
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = &Self> {
        let properties = self.properties.iter().map(|(_, node)| node);
        properties.chain(self.additional_properties.as_deref()).chain(self.items())
    }

    /// The declared maximum length of a string, list or map.
    pub(crate) fn max_size(&self) -> Option<u64> {
        self.constraints.iter().find_map(|constraint| match constraint {
            Constraint::MaxSize(type_name, size) if *type_name == self.type_name => Some(*size),
            _ => None,
        })
    }

    /// The identity of an item in this list, as JSON.
    pub(crate) fn item_key(&self, item: &Value) -> String {
        match &self.list_type {
            ListType::Map(keys) => {
                Value::from_iter(keys.iter().map(|key| (key, item[key].clone()))).to_string()
            }
            ListType::Atomic | ListType::Set => item.to_string(),
        }
    }

    /// Visits each field or item that has a schema, with its previous value. An item has one only
    /// in a list of type `map`.
    pub(crate) fn visit_values(
        &self,
        new: &Value,
        old: Option<&Value>,
        path: Path<'_>,
        mut visit: impl FnMut(&Self, &Value, Option<&Value>, Path<'_>),
    ) {
        for (name, value) in new.as_object().into_iter().flatten() {
            if let Some(node) = self.field(name) {
                visit(node, value, old.and_then(|old| old.get(name)), path.field(name));
            }
        }
        let (Some(node), Some(items)) = (self.items(), new.as_array()) else { return };
        let old_items: Option<HashMap<_, _>> = old
            .and_then(Value::as_array)
            .filter(|_| matches!(self.list_type, ListType::Map(_)))
            .map(|items| items.iter().map(|item| (self.item_key(item), item)).collect());
        for (index, item) in items.iter().enumerate() {
            let old = old_items.as_ref().and_then(|items| items.get(&self.item_key(item)));
            visit(node, item, old.copied(), Path::Index(&path, index));
        }
    }
}
