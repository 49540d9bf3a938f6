//! Converts between YAML or JSON manifests and messages. A manifest holds the message of its `kind`
//! directly, without the envelope. Only the types of the fields are checked here, not their values.

use prost::Message;
use serde_json::Value;

use crate::{
    API_VERSION,
    kind::{Kind, with_kinds},
    limits::MANIFEST_BYTES_MAX,
    size,
    v1::{self, object::Body},
};

mod boss_io;
mod custom;
mod error;
mod json;
mod list;
mod merge;
mod normalize;
mod parsed;
mod yaml;

pub use error::{Error, Problem};
pub use list::to_list;
pub use merge::merge_patch;
pub use parsed::{Manifest, add_zeros, apply_request};

/// Parses every document of a YAML or JSON text, and stops at the first error. Empty documents are
/// skipped. The items of a `kind: List` are treated as separate documents.
pub fn from_yaml(text: &str) -> Result<Vec<v1::Object>, Error> {
    documents(text).collect()
}

/// Parses the documents of a YAML or JSON text one by one, so that an invalid document does not
/// hide errors in the others. A syntax error is returned as the only item, because the text around
/// it cannot be trusted.
pub fn documents(text: &str) -> impl Iterator<Item = Result<v1::Object, Error>> {
    manifests(text).map(|parsed_manifest| parsed_manifest.map(|manifest| manifest.object))
}

/// Like [`documents`], but also returns the details of each manifest that an object cannot hold.
pub fn manifests(text: &str) -> impl Iterator<Item = Result<Manifest, Error>> {
    let (documents, error) = match check_size(text.len()).map_err(in_first_document) {
        Ok(()) => yaml::parse_documents(text)
            .map_or_else(|e| (Vec::new(), Some(e)), |values| (values, None)),
        Err(error) => (Vec::new(), Some(error)),
    };
    let parsed = (1..).zip(documents).flat_map(|(document, value)| {
        let in_document = move |problem| Error { document, problem };
        list::parse_document(value).into_iter().map(move |result| result.map_err(in_document))
    });
    error.into_iter().map(Err).chain(parsed)
}

fn in_first_document(problem: Problem) -> Error {
    Error { document: 1, problem }
}

fn check_size(bytes: usize) -> Result<(), Problem> {
    if bytes > MANIFEST_BYTES_MAX {
        return Err(Problem::FileTooLarge { bytes, max: MANIFEST_BYTES_MAX });
    }
    Ok(())
}

/// Reads one object from JSON text.
pub fn from_json(text: &[u8]) -> Result<v1::Object, Error> {
    value_from_json(text).and_then(from_value).map_err(in_first_document)
}

/// Parses JSON text without converting it to an object, for a patch or to inspect a manifest as
/// written.
pub fn value_from_json(text: &[u8]) -> Result<Value, Problem> {
    check_size(text.len())?;
    json::value(text)
}

/// Parses a YAML or JSON text with a single document, without converting it to an object.
pub fn value_from_yaml(text: &str) -> Result<Value, Problem> {
    check_size(text.len())?;
    let mut documents = yaml::parse_documents(text).map_err(|error| error.problem)?.into_iter();
    match (documents.next(), documents.next()) {
        (value, None) => Ok(value.unwrap_or(Value::Null)),
        (_, Some(_)) => Err(Problem::NotAnObject { found: "several documents".to_owned() }),
    }
}

/// Converts a JSON value to the message that its `kind` names.
pub fn from_value(mut value: Value) -> Result<v1::Object, Problem> {
    read_object(&mut value)
}

/// Converts a value to an object, and leaves the value normalized to the form that the
/// deserializers accept.
fn read_object(value: &mut Value) -> Result<v1::Object, Problem> {
    let Value::Object(fields) = &*value else {
        return Err(Problem::NotAnObject { found: json::describe(value) });
    };
    let text = |field: &'static str| match fields.get(field) {
        None | Some(Value::Null) => Err(Problem::Missing { path: field }),
        Some(Value::String(text)) => Ok(text.as_str()),
        Some(other) => Err(Problem::WrongType {
            path: field.to_owned(),
            problem: format!("found {}, expected a string", json::describe(other)),
        }),
    };
    let version = text("apiVersion")?;
    if crate::custom::has_custom_version(fields) {
        text("kind")?;
        return custom::read(value).map(Into::into);
    }
    let kind: Kind = text("kind")?.parse().map_err(Problem::UnknownKind)?;
    if version != API_VERSION {
        return Err(Problem::UnknownVersion { found: version.to_owned() });
    }
    let object = v1::Object { body: Some(json::body(kind, value)?) };
    let bytes = object.encoded_len();
    let max = size::bytes_max(&object);
    if bytes > max { Err(Problem::ObjectTooLarge { bytes, max }) } else { Ok(object) }
}

/// The object as a JSON value, without the envelope. Times are RFC 3339 in UTC, written with `Z`.
#[must_use]
pub fn to_value(object: &v1::Object) -> Value {
    let mut value = object.body.as_ref().map_or(Value::Null, json::from_body);
    if object.custom().is_none() {
        json::shorten_times(&mut value);
    }
    value
}

/// The object as indented JSON with a newline at its end.
#[must_use]
pub fn to_json(object: &v1::Object) -> String {
    format!("{:#}\n", to_value(object))
}

/// The object as one YAML document, without the `---` separator.
#[must_use]
pub fn to_yaml(object: &v1::Object) -> String {
    yaml::write(&to_value(object))
}

/// Formats any JSON value as YAML, to display a part of an object by itself.
#[must_use]
pub fn value_to_yaml(value: &Value) -> String {
    yaml::write(value)
}

/// Several objects as the documents of one YAML text.
#[must_use]
pub fn to_yaml_documents<'a>(objects: impl IntoIterator<Item = &'a v1::Object>) -> String {
    objects.into_iter().map(to_yaml).collect::<Vec<_>>().join("---\n")
}

macro_rules! bodies {
    ($($(#[$doc:meta])* $kind:ident $row:tt)*) => {
        /// Deserializes the message of a kind.
        fn read_body(kind: Kind, value: &Value) -> Result<Body, Problem> {
            match kind {
                $(Kind::$kind => json::deserialize_message(value).map(Body::$kind),)*
                Kind::Custom(_) => Err(Problem::UnknownKind(crate::kind::UnknownKind(kind.to_string()))),
            }
        }

        /// Serializes the message of the object's kind, without the envelope. Times are formatted
        /// as by the generated serializers.
        pub fn serialize_body<S: serde::Serializer>(object: &v1::Object, serializer: S) -> Result<S::Ok, S::Error> {
            match &object.body {
                $(Some(Body::$kind(message)) => serde::Serialize::serialize(message, serializer),)*
                Some(Body::Custom(object)) => serde::Serialize::serialize(&custom::write(object), serializer),
                None => serializer.serialize_unit(),
            }
        }

        fn write_body(body: &Body) -> Result<Value, serde_json::Error> {
            match body {
                $(Body::$kind(message) => serde_json::to_value(message),)*
                Body::Custom(object) => Ok(custom::write(object)),
            }
        }
    };
}
with_kinds!(bodies);

#[cfg(test)]
mod tests;
