//! Validates a value against a schema.

use std::collections::HashSet;

use serde_json::Value;

use crate::{
    error::{Errors, FieldError, Path, Reason},
    expression::budget::Budget,
    node::{ListType, Node},
    rule,
};

/// The largest integer that a JSON number with a fraction or an exponent can hold exactly.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 53) as f64;

pub(crate) fn validate(
    node: &Node,
    new: &Value,
    old: Option<&Value>,
    budget: &Budget,
) -> Vec<FieldError> {
    let mut errors = Errors::default();
    check_value(node, new, old, Path::Root, budget, &mut errors);
    // Rules rely on the declared types, required fields and sizes.
    if errors.0.iter().all(|error| matches!(error.reason, Reason::Invalid | Reason::Duplicate)) {
        rule::check_all(node, new, old, Path::Root, budget, &mut errors);
    }
    if budget.is_exhausted() {
        let detail =
            "validation exceeded its cost limit; use shorter lists, or simplify the schema";
        errors.add(Path::Root, Reason::Forbidden, detail);
    }
    errors.0
}

/// Checks everything except the rules.
pub(crate) fn check_value(
    node: &Node,
    new: &Value,
    old: Option<&Value>,
    path: Path<'_>,
    budget: &Budget,
    errors: &mut Errors,
) {
    if errors.is_full() || old == Some(new) || (new.is_null() && node.is_nullable) {
        return;
    }
    let fields = new.as_object().map_or(0, |fields| fields.len() + node.required.len());
    if !budget.spend(1 + fields) {
        return;
    }
    if let Some((expected, found)) = type_mismatch(node, new) {
        let detail =
            format_args!("{found:?}: {path} in body must be of type {expected}: {found:?}");
        return errors.add(path, Reason::TypeInvalid, detail);
    }
    node.constraints.iter().for_each(|constraint| constraint.check(new, path, budget, errors));
    if let Value::Object(fields) = new {
        for name in node.required.iter().filter(|name| !fields.contains_key(*name)) {
            errors.add(path.field(name), Reason::Required, "");
        }
    }
    if node.is_resource && !matches!(path, Path::Root) {
        for name in ["apiVersion", "kind"] {
            if new[name].as_str().is_none_or(str::is_empty) {
                errors.add(path.field(name), Reason::Required, "must not be empty");
            }
        }
    }
    if let Some(items) = new.as_array().filter(|_| node.list_type != ListType::Atomic) {
        let mut keys = HashSet::new();
        for (index, item) in items.iter().enumerate() {
            if let Some(key) = keys.replace(node.item_key(item)) {
                errors.add(Path::Index(&path, index), Reason::Duplicate, key);
            }
        }
    }
    node.visit_values(new, old, path, |node, new, old, path| {
        check_value(node, new, old, path, budget, errors);
    });
}

/// Returns the expected type or format, and what was found instead.
fn type_mismatch<'v>(node: &Node, value: &'v Value) -> Option<(&'static str, &'v str)> {
    let found = type_of(value);
    if node.is_int_or_string {
        return (!matches!(found, "integer" | "string")).then_some(("integer,string", found));
    }
    let expected = node.type_name;
    if !expected.is_empty() && expected != found && (expected, found) != ("number", "integer") {
        return Some((expected, found));
    }
    let format = node.format?;
    value.as_str().filter(|text| !(format.accepts)(text)).map(|text| (format.name, text))
}

/// The OpenAPI type of a value.
pub(crate) fn type_of(value: &Value) -> &'static str {
    let is_exact_integer = |number: f64| number.fract() == 0.0 && number.abs() <= EXACT_FLOAT_MAX;
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if value.is_i64() || value.as_f64().is_some_and(is_exact_integer) => {
            "integer"
        }
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
