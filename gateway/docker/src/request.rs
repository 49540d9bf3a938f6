//! Parses queries and JSON bodies.

use std::{convert::Infallible, str::FromStr, time::Duration};

use axum::{body::Body, extract::FromRequestParts};
use http::request::Parts;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::error::{Error, Result};

/// The maximum size of a JSON body.
const BODY_BYTES_MAX: usize = 4 << 20;

/// The query of a request. Unknown parameters are ignored, because dockerode repeats bodies there.
pub(crate) struct Params(Vec<(String, String)>);

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::parse(parts.uri.query().unwrap_or_default()))
    }
}

impl Params {
    pub(crate) fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    /// Returns the non-empty values of a parameter.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        let named = self.0.iter().filter(|(key, value)| key == name && !value.is_empty());
        named.map(|(_, value)| value.as_str()).collect()
    }

    /// Returns the first non-empty value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).first().copied()
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| {
            !["0", "no", "false", "none"].contains(&value.to_ascii_lowercase().as_str())
        })
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let invalid = |_| Error::invalid(format!("{name}: {text:?} is not a valid number"));
        text.parse().map(Some).map_err(invalid)
    }

    /// Returns a Unix time, given as `SECONDS[.FRACTION]`. Zero counts as unset.
    pub(crate) fn time(&self, name: &str) -> Result<Option<Duration>> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let time = unix_time(text)
            .ok_or_else(|| Error::invalid(format!("{name}: {text:?} is not a Unix timestamp")))?;
        Ok(Some(time).filter(|time| !time.is_zero()))
    }
}

pub(crate) fn unix_time(text: &str) -> Option<Duration> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    Some(Duration::new(seconds.parse().ok()?, format!("{fraction:0<9.9}").parse().ok()?))
}

/// Reads a JSON object. An empty body counts as an empty object, and `null` as an absent field.
pub(crate) async fn json<T: DeserializeOwned>(body: Body) -> Result<T> {
    let text = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| {
        Error::invalid(format!("the body is incomplete, or exceeds {BODY_BYTES_MAX} bytes"))
    })?;
    let mut fields = match text.trim_ascii() {
        b"" | b"null" => Map::new(),
        text => serde_json::from_slice(text)
            .map_err(|error| Error::invalid(format!("invalid JSON: {error}")))?,
    };
    remove_nulls(&mut fields);
    parse(&Value::Object(fields))
}

/// Converts JSON to a type. Errors name the invalid field.
pub(crate) fn parse<T: DeserializeOwned>(value: &Value) -> Result<T> {
    serde_path_to_error::deserialize(value).map_err(Error::invalid)
}

/// Whether a value differs from Go's zero value, which clients send for options that are not set.
pub(crate) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

fn remove_nulls(fields: &mut Map<String, Value>) {
    fields.retain(|_, value| !value.is_null());
    for (name, value) in fields {
        match value {
            Value::Object(inner) => {
                // In these maps, a key has a meaning even without a value.
                if ["EndpointsConfig", "ExposedPorts", "Volumes"].contains(&name.as_str()) {
                    let nulls = inner.values_mut().filter(|value| value.is_null());
                    nulls.for_each(|value| *value = Map::new().into());
                }
                remove_nulls(inner);
            }
            Value::Array(items) => {
                items.iter_mut().filter_map(Value::as_object_mut).for_each(remove_nulls);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_unix_time_keeps_its_nanoseconds(seconds: u64, nanos in 0..1_000_000_000u32) {
            let text = format!("{seconds}.{nanos:09}");
            let parsed = unix_time(text.trim_end_matches('0'));
            prop_assert_eq!(parsed, Some(Duration::new(seconds, nanos)));
        }
    }
}
