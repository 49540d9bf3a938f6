//! Converts between JSON values and messages. Errors include the path of the invalid field.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Number, Value};

use super::{Error, Problem, normalize};
use crate::{kind::Kind, v1::object::Body};

/// Fields that hold a time, by their JSON names.
const TIME_FIELDS: &[&str] = &[
    "creationTimestamp",
    "deletionTimestamp",
    "firstTimestamp",
    "lastTimestamp",
    "lastTransitionTime",
    "lastScheduleTime",
    "lastSuccessfulTime",
    "lastGapTime",
    "imagesReadyAt",
    "filesResetAt",
    "lastScaleTime",
    "networkReadyAt",
    "lastProgressTime",
    "completionTime",
    "renewedAt",
    "createdAt",
    "notBefore",
    "notAfter",
    "time",
    "startTime",
    "startedAt",
    "finishedAt",
    "scheduledAt",
    "runtimeReadyAt",
    "dataPlaneReadyAt",
    "activeFrom",
    "retiringFrom",
    "retiredFrom",
    "removedFrom",
    "expiresAt",
    "scheduleChangeTime",
    "lastUsedTime",
    "capturedAt",
    "verifiedAt",
];

/// The map fields whose keys are chosen by the user and are never field names.
const USER_MAPS: &[&str] = &[
    "labels",
    "annotations",
    "preservedFields",
    "nodeSelector",
    "execEnv",
    "selector",
    "matchLabels",
    "data",
    "binaryData",
    "stringData",
    "cacheMounts",
    "hard",
    "used",
    "parameters",
    "ordinalsByRevision",
    "buildArgs",
    "imageLabels",
    "tagLabels",
    "tagAnnotations",
    "links",
    "claims",
    "extended",
    "namedContexts",
];

/// Parses JSON text. Unlike in plain serde_json, a duplicate field is an error.
pub(super) fn value(text: &[u8]) -> Result<Value, Problem> {
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    serde_json::from_slice(text).map(|Strict(value)| value).map_err(|error| syntax_problem(&error))
}

/// Parses a stream of concatenated JSON values.
pub(super) fn values(text: &str) -> Result<Vec<Value>, Error> {
    let mut values = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter::<Strict>() {
        match value {
            Ok(Strict(value)) => values.push(value),
            Err(error) => {
                return Err(Error { document: values.len() + 1, problem: syntax_problem(&error) });
            }
        }
    }
    Ok(values)
}

fn syntax_problem(error: &serde_json::Error) -> Problem {
    let line = error.line() as u64;
    let column = error.column() as u64;
    let problem = error.to_string();
    match problem.strip_prefix(DUPLICATE_FIELD_PREFIX).and_then(|rest| rest.split_once('\u{0}')) {
        Some((field, _)) => Problem::DuplicateField { line, column, field: field.to_owned() },
        None => Problem::Syntax { line, column, problem },
    }
}

/// Describes a value for error messages.
pub(super) fn describe(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::Bool(value) => format!("the boolean {value}"),
        Value::Number(value) => format!("the number {value}"),
        Value::String(text) => {
            format!("the string {:?}", text.chars().take(40).collect::<String>())
        }
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    }
}

/// Deserializes the message of a kind, after normalizing the value in place.
pub(super) fn body(kind: Kind, value: &mut Value) -> Result<Body, Problem> {
    normalize::normalize(kind, value)?;
    super::read_body(kind, value)
        .map_err(|problem| if kind == Kind::Secret { redact(problem) } else { problem })
}

/// Removes a secret's values from an error message, even if they could not be parsed.
fn redact(problem: Problem) -> Problem {
    match problem {
        Problem::WrongType { path, .. }
            if path.starts_with("data") || path.starts_with("string") =>
        {
            let problem =
                "values must be strings: base64 in data, plain text in stringData (the value is not shown)"
                    .to_owned();
            Problem::WrongType { path, problem }
        }
        other => other,
    }
}

/// Deserializes a message from its JSON value.
pub(super) fn deserialize_message<M: DeserializeOwned>(value: &Value) -> Result<M, Problem> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        let path = error.path().to_string();
        classify_error(path, &error.into_inner().to_string())
    })
}

/// Classifies a deserializer error. The generated deserializers report errors only as text, so
/// tests pin that text.
fn classify_error(path: String, message: &str) -> Problem {
    let path = if path == "." { String::new() } else { path };
    if let Some((field, rest)) =
        message.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`'))
    {
        let possible = possible_fields(rest);
        let closest_match = closest_field(field, &possible);
        return Problem::UnknownField { path: join(&path, field), meant: closest_match, possible };
    }
    let hint = if message.contains("expected a string") {
        ": put it in quotes if it is meant as text"
    } else {
        ""
    };
    Problem::WrongType { path, problem: format!("{message}{hint}") }
}

/// Appends the field to the path, unless the deserializer's path already ends with it.
fn join(path: &str, field: &str) -> String {
    match path {
        "" => field.to_owned(),
        _ if path == field || path.ends_with(&format!(".{field}")) => path.to_owned(),
        _ => format!("{path}.{field}"),
    }
}

/// Extracts the JSON field names from ", expected one of `api_version`, `apiVersion`, ...".
fn possible_fields(text: &str) -> Vec<String> {
    let names: Vec<&str> = text.split('`').skip(1).step_by(2).collect();
    names.into_iter().filter(|name| !name.contains('_')).map(str::to_owned).collect()
}

fn closest_field(field: &str, possible: &[String]) -> Option<String> {
    let lowercase = field.to_ascii_lowercase();
    let distance = |name: &&String| edit_distance(&lowercase, &name.to_ascii_lowercase());
    possible
        .iter()
        .min_by_key(distance)
        .filter(|name| distance(name) <= 1 + lowercase.len() / 5)
        .cloned()
}

/// Returns the Levenshtein distance between two strings.
fn edit_distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, &b) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[to.len()]
}

pub(super) fn from_body(body: &Body) -> Value {
    super::write_body(body)
        .unwrap_or_else(|error| Value::String(format!("failed to serialize the object: {error}")))
}

/// Replaces `+00:00` with `Z` in every timestamp, but not in user-supplied text.
pub(super) fn shorten_times(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.iter_mut().for_each(|(name, value)| shorten_field(name, value))
        }
        Value::Array(items) => items.iter_mut().for_each(shorten_times),
        _ => {}
    }
}

fn shorten_field(name: &str, value: &mut Value) {
    match value {
        Value::String(text) if TIME_FIELDS.contains(&name) => {
            if let Some(time) = text.strip_suffix("+00:00") {
                *text = format!("{time}Z");
            }
        }
        _ if USER_MAPS.contains(&name) => {}
        _ => shorten_times(value),
    }
}

const DUPLICATE_FIELD_PREFIX: &str = "duplicate field \u{0}";

/// A JSON value without duplicate fields.
struct Strict(Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictVisitor).map(Strict)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("not a finite number"))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::String(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Value, E> {
        Ok(Value::String(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Strict(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = entries.next_key::<String>()? {
            if fields.contains_key(&name) {
                return Err(A::Error::custom(format_args!("{DUPLICATE_FIELD_PREFIX}{name}\u{0}")));
            }
            let Strict(value) = entries.next_value()?;
            fields.insert(name, value);
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{self, Message, Shape, Type};

    /// Calls `visit` for every field of a message and of its nested messages.
    fn for_each_field(message: &Message, visit: &mut impl FnMut(&schema::Field)) {
        for field in &message.fields {
            visit(field);
            if let Type::Message(name) = &field.of {
                for_each_field(schema::message(name).unwrap(), visit);
            }
        }
    }

    #[test]
    fn every_time_field_and_user_map_is_listed() {
        for kind in Kind::ALL {
            for_each_field(schema::of_kind(kind).unwrap(), &mut |field| {
                let name = &*field.name;
                assert_eq!(field.of == Type::Time, TIME_FIELDS.contains(&name), "{kind}: {name}");
                assert!(field.shape != Shape::Map || USER_MAPS.contains(&name), "{kind}: {name}");
            });
        }
    }
}
