//! Reads Kubernetes' protobuf encoding into JSON. Go clients send it and do not fall back to JSON.

#[cfg(test)]
mod fuzz;
mod table;
mod wire;

use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value};

use self::{
    table::{Field, FieldKind, Type},
    wire::{Fields, Wire},
};

const MAGIC: &[u8] = b"k8s\0";
/// The maximum number of values in one body. Each can be sent in two bytes, but takes far more as
/// JSON.
const VALUES_MAX: usize = 256 * 1024;
/// Bounds the recursion. Admission has a lower limit.
const SCHEMA_DEPTH_MAX: usize = 56;

/// An error in decoding a protobuf body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("invalid Kubernetes protobuf encoding")]
    Malformed,
    #[error("protobuf is not supported for {0}: send JSON")]
    UnknownKind(String),
    #[error("more than {VALUES_MAX} values")]
    TooManyValues,
    #[error("a schema is nested more than {SCHEMA_DEPTH_MAX} levels deep")]
    TooDeep,
}

/// Decodes the object in a body, including its `apiVersion` and `kind`.
pub(super) fn to_json(body: &[u8]) -> Result<Value, Error> {
    let envelope = body.strip_prefix(MAGIC).ok_or(Error::Malformed)?;
    let type_meta = wire::bytes(envelope, 1)?;
    let api_version = wire::text(type_meta, 1)?;
    let kind = wire::text(type_meta, 2)?;
    // Clients send DeleteOptions with the API version of the object that they delete.
    let name =
        format!("{}.{kind}", if kind == "DeleteOptions" { "meta.k8s.io/v1" } else { api_version });
    let mut object = Map::new();
    Reader { values: 0, schema_depth: 0 }.decode_message(
        &name,
        wire::bytes(envelope, 2)?,
        &mut object,
    )?;
    object.insert("apiVersion".to_owned(), api_version.into());
    object.insert("kind".to_owned(), kind.into());
    Ok(object.into())
}

/// A protobuf-to-JSON decoder. Its recursion is bounded by the table, in which no message contains
/// itself, and by [`SCHEMA_DEPTH_MAX`].
struct Reader {
    values: usize,
    schema_depth: usize,
}

impl Reader {
    /// Decodes a message into `object`. Unknown fields are skipped, as in Kubernetes.
    fn decode_message(
        &mut self,
        name: &str,
        bytes: &[u8],
        object: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let fields = table::message(name)
            .ok_or_else(|| Error::UnknownKind(name.chars().take(100).collect()))?;
        for read in Fields(bytes) {
            let (number, wire) = read?;
            if let Some(field) = fields.iter().find(|field| field.number == number) {
                self.decode_field(field, wire, object)?;
            }
        }
        Ok(())
    }

    fn decode_field(
        &mut self,
        field: &Field,
        wire: Wire<'_>,
        object: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        if let (Type::Message(name), "") = (field.r#type, field.name) {
            return self.decode_message(name, wire.bytes()?, object);
        }
        match field.shape {
            FieldKind::Plain | FieldKind::Pointer => {
                let value = self.decode_value(field.r#type, wire)?;
                // Go encodes the zero value of every non-pointer field, which JSON would omit.
                if !value.is_null() && (field.shape == FieldKind::Pointer || !is_zero(&value)) {
                    object.insert(field.name.to_owned(), value);
                }
            }
            FieldKind::List => {
                let value = self.decode_value(field.r#type, wire)?;
                if let Value::Array(list) =
                    object.entry(field.name).or_insert(Vec::<Value>::new().into())
                {
                    list.push(value);
                }
            }
            FieldKind::Map => {
                let entry = wire.bytes()?;
                let value = self.decode_value(field.r#type, Wire::Bytes(wire::bytes(entry, 2)?))?;
                if let Value::Object(map) = object.entry(field.name).or_insert(Map::new().into()) {
                    map.insert(wire::text(entry, 1)?.to_owned(), value);
                }
            }
        }
        Ok(())
    }

    fn decode_schema(&mut self, bytes: &[u8]) -> Result<Value, Error> {
        if self.schema_depth == SCHEMA_DEPTH_MAX {
            return Err(Error::TooDeep);
        }

        self.schema_depth += 1;
        let mut schema = Map::new();
        self.decode_message("apiextensions.k8s.io/v1.JSONSchemaProps", bytes, &mut schema)?;
        self.schema_depth -= 1;
        Ok(schema.into())
    }

    fn decode_value(&mut self, r#type: Type, wire: Wire<'_>) -> Result<Value, Error> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(Error::TooManyValues);
        }
        Ok(match r#type {
            Type::Double => decode_double(wire)?,
            Type::Schema => self.decode_schema(wire.bytes()?)?,
            Type::SchemaOrList => self.decode_schema(wire::bytes(wire.bytes()?, 1)?)?,
            Type::SchemaOrBool => match wire::bytes(wire.bytes()?, 2)? {
                [] => (wire::int(wire.bytes()?, 1)? != 0).into(),
                schema => self.decode_schema(schema)?,
            },
            Type::Int => wire.int()?.into(),
            Type::Bool => (wire.int()? != 0).into(),
            Type::String => wire.text()?.into(),
            Type::Bytes => STANDARD.encode(wire.bytes()?).into(),
            Type::Quantity => wire::text(wire.bytes()?, 1)?.into(),
            Type::Time => decode_time(wire.bytes()?, SecondsFormat::Secs)?,
            Type::MicroTime => decode_time(wire.bytes()?, SecondsFormat::Micros)?,
            Type::IntOrString => match wire::int(wire.bytes()?, 1)? {
                0 => wire::int(wire.bytes()?, 2)?.into(),
                _ => wire::text(wire.bytes()?, 3)?.into(),
            },
            Type::Json => match wire::bytes(wire.bytes()?, 1)? {
                [] => Value::Null,
                text => serde_json::from_slice(text).map_err(|_| Error::Malformed)?,
            },
            Type::Strings => {
                let items =
                    Fields(wire.bytes()?).map(|read| self.decode_value(Type::String, read?.1));
                items.collect::<Result<_, _>>()?
            }
            Type::Message(name) => {
                let mut object = Map::new();
                self.decode_message(name, wire.bytes()?, &mut object)?;
                object.into()
            }
        })
    }
}

/// Decodes a number as JSON would have it: a whole one has no fraction.
fn decode_double(wire: Wire<'_>) -> Result<Value, Error> {
    let Wire::Double(number) = wire else { return Err(Error::Malformed) };
    serde_json::from_str(&number.to_string()).map_err(|_| Error::Malformed)
}

/// Decodes a timestamp. An empty message means that it is unset.
fn decode_time(message: &[u8], format: SecondsFormat) -> Result<Value, Error> {
    if message.is_empty() {
        return Ok(Value::Null);
    }
    let nanos = u32::try_from(wire::int(message, 2)?).map_err(|_| Error::Malformed)?;
    let timestamp =
        DateTime::from_timestamp(wire::int(message, 1)?, nanos).ok_or(Error::Malformed)?;
    Ok(timestamp.to_rfc3339_opts(format, true).into())
}

fn is_zero(value: &Value) -> bool {
    *value == 0 || *value == false || *value == "" || value.as_object().is_some_and(Map::is_empty)
}

#[cfg(test)]
mod tests;
