//! Checks that a schema is structural: every field has one type, declared outside junctors.

use serde_json::Value;

use super::TYPES;
use crate::{
    error::{Errors, Path, Reason},
    node::{ListType, Node},
    validate::type_of,
};

/// The JSON Schema keywords that custom resources cannot use.
const UNSUPPORTED: [&str; 7] = [
    "$ref",
    "$schema",
    "additionalItems",
    "definitions",
    "dependencies",
    "id",
    "patternProperties",
];

/// Checks each keyword by itself.
pub(super) fn check_keywords(
    source: &Value,
    path: Path<'_>,
    in_junctor: bool,
    errors: &mut Errors,
) {
    if !source.is_object() && !source.is_null() {
        errors.invalid(path, source, "must be a schema object");
    }
    let keywords = source.as_object().into_iter().flatten();
    for (keyword, value) in keywords.filter(|(_, value)| !value.is_null() && *value != "") {
        let path = path.field(keyword);
        let types = allowed_types(keyword);
        let values = allowed_values(keyword);
        if !types.contains(&type_of(value)) {
            errors.invalid(path, value, format_args!("must be of type {}", types[0]));
        } else if !values.is_empty() && !values.iter().any(|allowed| value == allowed) {
            let detail = format!("{value}: supported values: \"{}\"", values.join("\", \""));
            errors.add(path, Reason::NotSupported, detail);
        } else if UNSUPPORTED.contains(&keyword.as_str()) {
            errors.add(path, Reason::Forbidden, format_args!("{keyword} is not supported"));
        } else if keyword == "uniqueItems" && value == true {
            errors.add(path, Reason::Forbidden, "use x-kubernetes-list-type: set instead");
        } else if keyword == "x-kubernetes-preserve-unknown-fields" && value == false {
            errors.invalid(path, value, "must be true or undefined");
        } else if in_junctor && declares_structure(keyword, source) {
            errors.add(path, Reason::Forbidden, "must be empty to be structural");
        }
    }
}

fn allowed_types(keyword: &str) -> &'static [&'static str] {
    match keyword {
        "type" | "format" | "pattern" | "description" | "title" => &["string"],
        "properties" | "items" | "not" => &["object"],
        "additionalProperties" => &["object", "boolean"],
        "required" | "enum" | "allOf" | "anyOf" | "oneOf" => &["array"],
        "x-kubernetes-validations" | "x-kubernetes-list-map-keys" => &["array"],
        "minimum" | "maximum" | "multipleOf" => &["number", "integer"],
        "minLength" | "minItems" | "minProperties" => &["integer"],
        "maxLength" | "maxItems" | "maxProperties" => &["integer"],
        "nullable" | "exclusiveMinimum" | "exclusiveMaximum" | "uniqueItems" => &["boolean"],
        "x-kubernetes-preserve-unknown-fields"
        | "x-kubernetes-embedded-resource"
        | "x-kubernetes-int-or-string" => &["boolean"],
        _ => &TYPES,
    }
}

fn allowed_values(keyword: &str) -> &'static [&'static str] {
    match keyword {
        "type" => &TYPES,
        "x-kubernetes-list-type" => &["atomic", "set", "map"],
        "x-kubernetes-map-type" => &["atomic", "granular"],
        _ => &[],
    }
}

fn declares_structure(keyword: &str, source: &Value) -> bool {
    match keyword {
        // `anyOf: [{type: integer}, {type: string}]` is how generators spell an int-or-string.
        "type" => {
            !matches!(source["type"].as_str(), Some("integer" | "string"))
                || source.as_object().is_some_and(|keywords| keywords.len() > 1)
        }
        "default" | "description" | "title" | "additionalProperties" => true,
        _ => {
            (keyword == "nullable" || keyword.starts_with("x-kubernetes-"))
                && source[keyword] != false
        }
    }
}

/// Checks how the keywords of a node outside junctors fit together.
pub(super) fn check_node(node: &Node, source: &Value, path: Path<'_>, errors: &mut Errors) {
    let has_type = source["type"].as_str().is_some_and(|name| !name.is_empty());
    if !has_type && !node.is_int_or_string && !node.preserves_unknown_fields {
        errors.add(path.field("type"), Reason::Required, "must not be empty for specified fields");
    }
    if node.type_name == "array" && node.items.is_none() {
        errors.add(path.field("items"), Reason::Required, "must be specified");
    }
    let additional = &source["additionalProperties"];
    if node.is_resource && !additional.is_null() {
        let detail = "must not be used at the root of a resource";
        errors.add(path.field("additionalProperties"), Reason::Forbidden, detail);
    } else if !node.properties.is_empty() && !additional.is_null() && additional != true {
        let detail = "additionalProperties and properties are mutually exclusive";
        errors.add(path.field("additionalProperties"), Reason::Forbidden, detail);
    }
    for (keyword, type_name) in [
        ("x-kubernetes-list-type", "array"),
        ("x-kubernetes-map-type", "object"),
        ("x-kubernetes-embedded-resource", "object"),
    ] {
        if !source[keyword].is_null() && source[keyword] != false && node.type_name != type_name {
            let detail = format_args!("must be {type_name} if {keyword} is specified");
            errors.invalid(path.field("type"), &source["type"], detail);
        }
    }
    if let Some(items) = node.items() {
        check_list(&node.list_type, items, path, errors);
    }
}

fn check_list(list_type: &ListType, items: &Node, path: Path<'_>, errors: &mut Errors) {
    let items_path = path.field("items");
    if *list_type == ListType::Set && items.type_name == "object" && !items.is_atomic_map {
        let detail = "must be atomic in a list with x-kubernetes-list-type: set";
        errors.invalid(items_path.field("x-kubernetes-map-type"), &Value::Null, detail);
    }
    let ListType::Map(keys) = list_type else { return };
    let keys_path = path.field("x-kubernetes-list-map-keys");
    if keys.is_empty() {
        errors.add(
            keys_path,
            Reason::Required,
            "must not be empty if x-kubernetes-list-type is map",
        );
    }
    for key in keys {
        match items.field(key).filter(|field| !matches!(field.type_name, "array" | "object")) {
            None => errors.invalid(
                keys_path,
                &key.as_str().into(),
                "must name a scalar property of the items",
            ),
            Some(field) if field.default.is_none() && !items.required.contains(key) => errors.add(
                format_args!("{items_path}.properties[{key}].default"),
                Reason::Required,
                "a key of a list must be required or have a default",
            ),
            Some(_) => {}
        }
    }
}

/// Checks what applies only to the root.
pub(super) fn check_root(source: &Value, errors: &mut Errors) {
    if source["type"].as_str().is_some_and(|name| !matches!(name, "" | "object")) {
        errors.invalid("type", &source["type"], "must be object at the root");
    }
    let metadata = &source["properties"]["metadata"];
    let mut fields = metadata["properties"].as_object().into_iter().flatten();
    if !metadata["default"].is_null()
        || fields.any(|(name, field)| {
            !matches!(name.as_str(), "name" | "generateName") || !field["default"].is_null()
        })
    {
        let detail = "must only restrict name and generateName, and must not have defaults";
        errors.add("properties[metadata]", Reason::Forbidden, detail);
    }
}
