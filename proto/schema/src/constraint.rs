//! The OpenAPI keywords that restrict a value, such as `maximum`, `pattern` and `oneOf`.

use std::cmp::Ordering;

use serde_json::Value;

use crate::{
    error::{Errors, Path, Reason},
    expression::budget::Budget,
    node::Node,
    pattern,
    validate::{check_value, type_of},
};

/// One keyword. It ignores values of types that it does not apply to.
#[derive(Debug)]
pub(crate) enum Constraint {
    Enum(Vec<Value>),
    /// A number must be on this side of the limit.
    Bound {
        limit: f64,
        side: Ordering,
        is_exclusive: bool,
    },
    MultipleOf(f64),
    Int32,
    /// The minimum length of a value of this type.
    MinSize(&'static str, u64),
    /// The maximum length of a value of this type.
    MaxSize(&'static str, u64),
    /// Only the bounded cache holds the compiled form.
    Pattern(String),
    AllOf(Vec<Node>),
    AnyOf(Vec<Node>),
    OneOf(Vec<Node>),
    Not(Box<Node>),
}

impl Constraint {
    /// Reads the keywords that have no subschema.
    pub(crate) fn parse(source: &Value, path: Path<'_>, errors: &mut Errors) -> Vec<Self> {
        let mut constraints = Vec::new();
        let values = source["enum"].as_array().filter(|values| !values.is_empty());
        constraints.extend(values.cloned().map(Self::Enum));
        constraints.extend(source["multipleOf"].as_f64().map(Self::MultipleOf));
        constraints.extend((source["format"] == "int32").then_some(Self::Int32));
        for (keyword, exclusive, side) in [
            ("minimum", "exclusiveMinimum", Ordering::Greater),
            ("maximum", "exclusiveMaximum", Ordering::Less),
        ] {
            let is_exclusive = source[exclusive] == true;
            let limit = source[keyword].as_f64();
            constraints.extend(limit.map(|limit| Self::Bound { limit, side, is_exclusive }));
        }
        for (type_name, min, max) in [
            ("string", "minLength", "maxLength"),
            ("array", "minItems", "maxItems"),
            ("object", "minProperties", "maxProperties"),
        ] {
            constraints.extend(source[min].as_u64().map(|size| Self::MinSize(type_name, size)));
            constraints.extend(source[max].as_u64().map(|size| Self::MaxSize(type_name, size)));
        }
        if let Some(text) = source["pattern"].as_str() {
            match pattern::compile(text) {
                Ok(_) => constraints.push(Self::Pattern(text.to_owned())),
                Err(error) => errors.invalid(
                    path.field("pattern"),
                    &source["pattern"],
                    format_args!("must be a valid regular expression: {error}"),
                ),
            }
        }
        constraints
    }

    fn cost(&self, value: &Value) -> usize {
        let setup = match self {
            Self::Enum(values) => values.len(),
            Self::Pattern(source) => pattern::compile_cost(source),
            _ => 1,
        };
        setup + value.as_str().map_or(0, str::len) / 10
    }

    pub(crate) fn check(
        &self,
        value: &Value,
        path: Path<'_>,
        budget: &Budget,
        errors: &mut Errors,
    ) {
        if !budget.spend(self.cost(value)) {
            return;
        }
        match self {
            Self::Enum(values) if !values.iter().any(|allowed| is_equal(allowed, value)) => {
                let values = values.iter().map(Value::to_string).collect::<Vec<_>>().join(", ");
                let detail = format_args!("{value}: supported values: {values}");
                errors.add(path, Reason::NotSupported, detail);
            }
            Self::MaxSize(type_name, max) => match size(value, type_name).filter(|size| size > max)
            {
                Some(_) if value.is_string() => {
                    errors.add(path, Reason::TooLong, format!("may not be more than {max} bytes"));
                }
                Some(size) => {
                    let detail = format_args!("{size}: must have at most {max} items");
                    errors.add(path, Reason::TooMany, detail);
                }
                None => {}
            },
            Self::AllOf(nodes) => {
                nodes.iter().for_each(|node| check_value(node, value, None, path, budget, errors));
            }
            _ => {
                if let Some(expectation) = self.violation(value, budget) {
                    errors.invalid(path, value, format_args!("{path} in body {expectation}"));
                }
            }
        }
    }

    /// Describes what was expected, if the value violates the constraint.
    fn violation(&self, value: &Value, budget: &Budget) -> Option<String> {
        let is_valid = |node: &&Node| {
            let mut errors = Errors::default();
            check_value(node, value, None, Path::Root, budget, &mut errors);
            errors.0.is_empty()
        };
        Some(match self {
            Self::Bound { limit, side, is_exclusive } => {
                let order = value.as_f64()?.partial_cmp(limit)?;
                if order == *side || (order.is_eq() && !is_exclusive) {
                    return None;
                }
                let side = if side.is_lt() { "less" } else { "greater" };
                let or_equal = if *is_exclusive { "" } else { "or equal to " };
                format!("should be {side} than {or_equal}{limit}")
            }
            Self::MultipleOf(factor) if !is_nearly_integer(value.as_f64()? / factor) => {
                format!("should be a multiple of {factor}")
            }
            Self::Int32 if i32::try_from(value.as_i64()?).is_err() => {
                "must be of type integer with format int32".to_owned()
            }
            Self::MinSize(type_name, min) if size(value, type_name)? < *min => match value {
                Value::String(_) => format!("should be at least {min} chars long"),
                Value::Array(_) => format!("should have at least {min} items"),
                _ => format!("should have at least {min} properties"),
            },
            Self::Pattern(source) if !pattern::compile(source).ok()?.is_match(value.as_str()?) => {
                format!("should match '{source}'")
            }
            Self::AnyOf(nodes) if !nodes.iter().any(|node| is_valid(&node)) => {
                "must validate at least one schema (anyOf)".to_owned()
            }
            Self::OneOf(nodes) if nodes.iter().filter(is_valid).count() != 1 => {
                "must validate one and only one schema (oneOf)".to_owned()
            }
            Self::Not(node) if is_valid(&node.as_ref()) => {
                "must not validate the schema (not)".to_owned()
            }
            _ => return None,
        })
    }
}

/// Compares values, with `1` equal to `1.0`.
fn is_equal(left: &Value, right: &Value) -> bool {
    left == right || ((left.is_f64() || right.is_f64()) && left.as_f64() == right.as_f64())
}

/// Allows for rounding, so that 0.3 is a multiple of 0.1.
fn is_nearly_integer(number: f64) -> bool {
    (number - number.round()).abs() < 1e-9
}

fn size(value: &Value, type_name: &str) -> Option<u64> {
    let size = match value {
        Value::String(text) => text.chars().count(),
        Value::Array(items) => items.len(),
        Value::Object(fields) => fields.len(),
        _ => return None,
    };
    (type_of(value) == type_name).then_some(size as u64)
}
