//! Brings a manifest's values into the one form that the generated readers take, where people and programs write others
//! that mean the same: empty sections, plain numbers as amounts, `5.0` for 5, wrapped base64. What could mean two things
//! is refused. Knows no YAML.

use serde_json::{Number, Value};

use super::{Problem, json::describe};
use crate::{
    kind::Kind,
    schema::{self, Field, Message, Shape, Type},
};

/// Texts that hold an amount, or a number as one of two possibilities. Everywhere else a number in the place of a text
/// is refused: `version: 1.10` would silently become 1.1.
const AMOUNTS: &[&str] = &[
    "hard",
    "used",
    "sizeLimit",
    "divisor",
    "maxUnavailable",
    "maxSurge",
    "minAvailable",
    "port",
    "size",
    "targetPort",
    "averageValue",
    "tolerance",
];
/// All of whose texts are amounts.
const AMOUNTS_MESSAGE: &str = "ResourceList";

/// A blank amount in these, as an unset variable leaves it, would be read as no limit or no budget at all.
const NEVER_BLANK: [&str; 2] = [AMOUNTS_MESSAGE, "PodDisruptionBudgetSpec"];

/// Numbers that everybody writes in octal.
const MODES: &[&str] = &["mode", "defaultMode"];

/// Whole numbers above it have neighbours that a floating-point number cannot tell apart.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Settles all of a kind's manifest. Of a secret's values nothing gets into the error.
pub(super) fn settle(kind: Kind, manifest: &mut Value) -> Result<(), Problem> {
    match schema::of_kind(kind) {
        Some(message) => settle_message(message, manifest, &mut String::new()),
        None => Ok(()),
    }
}

fn settle_message(message: &Message, value: &mut Value, path: &mut String) -> Result<(), Problem> {
    // What is no object, or no field of this message, is told by the reader.
    let Value::Object(fields) = value else { return Ok(()) };
    fields.retain(|name, value| !(value.is_null() && message.field(name).is_some()));
    for (name, value) in fields.iter_mut() {
        let Some(field) = message.field(name) else { continue };
        let is_amount = message.name == AMOUNTS_MESSAGE || AMOUNTS.contains(&&*field.name);
        let dot = if path.is_empty() { "" } else { "." };
        within(path, [dot, name], |path| {
            if is_amount && NEVER_BLANK.contains(&&*message.name) {
                refuse_blank(value, path)?;
            }
            settle_field(field, is_amount, value, path)
        })?;
    }
    Ok(())
}

fn refuse_blank(value: &Value, path: &str) -> Result<(), Problem> {
    if !value.as_str().is_some_and(|text| text.trim().is_empty()) {
        return Ok(());
    }
    let problem = "is blank: write an amount, or leave the field out".to_owned();
    Err(Problem::WrongType { path: path.to_owned(), problem })
}

fn settle_field(
    field: &Field,
    is_amount: bool,
    value: &mut Value,
    path: &mut String,
) -> Result<(), Problem> {
    match (field.shape, value) {
        (Shape::One, value) => settle_value(field, is_amount, value, path),
        (Shape::List, Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate() {
                within(path, ["[", &index.to_string(), "]"], |path| {
                    settle_value(field, is_amount, item, path)
                })?;
            }
            Ok(())
        }
        (Shape::Map, Value::Object(entries)) => {
            for (name, entry) in entries.iter_mut() {
                within(path, [".", name], |path| settle_value(field, is_amount, entry, path))?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Does something one step further down.
fn within<T, const N: usize>(
    path: &mut String,
    step: [&str; N],
    inside: impl FnOnce(&mut String) -> T,
) -> T {
    let here = path.len();
    path.extend(step);
    let result = inside(path);
    path.truncate(here);
    result
}

fn settle_value(
    field: &Field,
    is_amount: bool,
    value: &mut Value,
    path: &mut String,
) -> Result<(), Problem> {
    if value.is_null() {
        let problem = "nothing is here, expected a value: write one (\"\" is an empty string), or leave the entry out";
        return Err(Problem::WrongType { path: path.clone(), problem: problem.to_owned() });
    }
    match &field.of {
        Type::Message(name) => {
            return schema::message(name)
                .map_or(Ok(()), |message| settle_message(message, value, path));
        }
        Type::Text if is_amount => {
            if let Value::Number(number) = value {
                *value = Value::String(in_digits(number));
            }
        }
        Type::Bytes => {
            if let Value::String(text) = value {
                text.retain(|c| !c.is_ascii_whitespace());
            }
        }
        Type::Whole { min, max } => {
            let range = i128::from(*min)..=i128::from(*max);
            let whole = if MODES.contains(&&*field.name) { mode(value) } else { None };
            let whole = whole.map_or_else(|| whole_number(value), Ok);
            let whole = whole.and_then(|whole| match range.contains(&whole) {
                true => Ok(whole),
                false => Err(describe(value)),
            });
            let whole = whole.map_err(|found| Problem::WrongType {
                path: path.clone(),
                problem: format!("found {found}, expected a whole number from {min} to {max}"),
            })?;
            *value = u64::try_from(whole).map_or_else(
                |_| Value::from(i64::try_from(whole).unwrap_or(i64::MIN)),
                Value::from,
            );
        }
        Type::Text | Type::Bool | Type::Time | Type::Other => {}
    }
    Ok(())
}

/// The number that is meant, or what was found instead.
fn whole_number(value: &Value) -> Result<i128, String> {
    let found = || describe(value);
    match value {
        Value::Number(number) => {
            let whole = number.as_i64().map(i128::from).or(number.as_u64().map(i128::from));
            whole.or_else(|| number.as_f64().and_then(exact)).ok_or_else(found)
        }
        Value::String(text) => {
            let digits = text.strip_prefix('-').unwrap_or(text);
            if digits.len() > 1 && digits.starts_with('0') {
                return Err(format!("{text}, which some read as octal"));
            }
            text.parse().map_err(|_| found())
        }
        _ => Err(found()),
    }
}

/// `0644` is octal in every manual.
fn mode(value: &Value) -> Option<i128> {
    let digits = value.as_str()?.strip_prefix('0')?;
    i128::from_str_radix(digits.strip_prefix('o').unwrap_or(digits), 8).ok()
}

#[allow(clippy::cast_possible_truncation, reason = "only whole numbers within 53 bits get there")]
fn exact(number: f64) -> Option<i128> {
    (number.fract() == 0.0 && number.abs() <= EXACT_MAX).then_some(number as i128)
}

/// Without an exponent, which amounts do not have.
fn in_digits(number: &Number) -> String {
    match number.as_f64().filter(|_| number.is_f64()) {
        Some(float) => exact(float).map_or_else(|| float.to_string(), |whole| whole.to_string()),
        None => number.to_string(),
    }
}
