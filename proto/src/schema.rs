//! The schema of the API messages: their fields, types and comments, read from the descriptors that
//! the build generates.

#[cfg(test)]
mod kind_tests;

use std::sync::{LazyLock, OnceLock};

use boss_messages::MESSAGE_DESCRIPTORS;
use prost::Message as _;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type as ProtoType},
};

use crate::kind::Kind;

const TIMESTAMP: &str = ".google.protobuf.Timestamp";

/// A message of the public API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The name without the package, such as `PodSpec`.
    pub name: String,
    /// The comment above the definition. May be empty.
    pub comment: String,
    /// The fields, in the order of the definition.
    pub fields: Vec<Field>,
}

/// A field of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// The name in manifests, such as `nodeName`.
    pub name: String,
    /// The name in the .proto file, such as `node_name`, which manifests also accept.
    pub proto_name: String,
    /// The comment above the definition. May be empty.
    pub comment: String,
    /// Whether the field is a single value, a list or a map.
    pub shape: Shape,
    /// The type of the value, or of each value of a list or map.
    pub of: Type,
}

/// The cardinality of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// At most one value.
    One,
    /// An ordered list of values.
    List,
    /// A map with user-defined keys.
    Map,
}

/// The type of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Type {
    /// A string.
    Text,
    /// Bytes, encoded as base64.
    Bytes,
    /// True or false.
    Bool,
    /// An integer within a range.
    Whole {
        /// The minimum.
        min: i64,
        /// The maximum.
        max: u64,
    },
    /// An RFC 3339 timestamp.
    Time,
    /// The message with this name.
    Message(String),
    /// A type that does not occur in manifests.
    Other,
}

/// Returns the message with this name, given without its package.
#[must_use]
pub fn message(name: &str) -> Option<&'static Message> {
    // A manifest needs a few messages, and decoding all would take longer than applying it.
    static MESSAGES: LazyLock<Vec<OnceLock<Message>>> =
        LazyLock::new(|| vec![OnceLock::new(); MESSAGE_DESCRIPTORS.len()]);
    let index = MESSAGE_DESCRIPTORS.binary_search_by_key(&name, |(name, _)| name).ok()?;
    Some(MESSAGES[index].get_or_init(|| read_message(MESSAGE_DESCRIPTORS[index].1)))
}

/// Returns the message of a kind.
#[must_use]
pub fn of_kind(kind: Kind) -> Option<&'static Message> {
    message(kind.as_str())
}

/// Looks up a field by its name in manifests. Returns `None` if there is no such field,
/// `Some(None)` for a scalar or a map, and otherwise the name of its message type.
pub(crate) fn message_of(parent: &str, name: &str) -> Option<Option<&'static str>> {
    let field = message(parent)?.fields.iter().find(|field| field.name == name)?;
    Some(match &field.of {
        Type::Message(inner) if field.shape != Shape::Map => Some(inner.as_str()),
        _ => None,
    })
}

impl Message {
    /// Returns the field with this JSON or .proto name.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name || field.proto_name == name)
    }
}

fn read_message(encoded: &[u8]) -> Message {
    let file = FileDescriptorProto::decode(encoded)
        .expect("the build wrote these bytes with the same definitions");
    let locations = file.source_code_info.unwrap_or_default().location;
    let comment = |path: &[i32]| {
        let location = locations.iter().find(|location| location.path == path);
        location.map_or("", |location| location.leading_comments()).to_owned()
    };
    let message = &file.message_type[0];
    // Field numbers in descriptor.proto: 4 for a file's messages, and 2 for a message's fields.
    let fields = (0..).zip(&message.field);
    Message {
        name: message.name().to_owned(),
        comment: comment(&[4, 0]),
        fields: fields
            .map(|(index, field)| read_field(message, field, comment(&[4, 0, 2, index])))
            .collect(),
    }
}

fn read_field(message: &DescriptorProto, field: &FieldDescriptorProto, comment: String) -> Field {
    let entry = message.nested_type.iter().find(|nested| {
        nested.options.as_ref().is_some_and(|options| options.map_entry())
            && field.type_name().ends_with(&format!(".{}.{}", message.name(), nested.name()))
    });
    let value = entry.and_then(|entry| entry.field.iter().find(|field| field.name() == "value"));
    let shape = match (value, field.label()) {
        (Some(_), _) => Shape::Map,
        (None, Label::Repeated) => Shape::List,
        _ => Shape::One,
    };
    Field {
        name: field.json_name().to_owned(),
        proto_name: field.name().to_owned(),
        comment,
        shape,
        of: type_of(value.unwrap_or(field)),
    }
}

fn type_of(field: &FieldDescriptorProto) -> Type {
    match field.r#type() {
        ProtoType::String => Type::Text,
        ProtoType::Bytes => Type::Bytes,
        ProtoType::Bool => Type::Bool,
        ProtoType::Uint32 | ProtoType::Fixed32 => Type::Whole { min: 0, max: u32::MAX.into() },
        ProtoType::Uint64 | ProtoType::Fixed64 => Type::Whole { min: 0, max: u64::MAX },
        ProtoType::Int32 | ProtoType::Sint32 | ProtoType::Sfixed32 => {
            Type::Whole { min: i32::MIN.into(), max: i32::MAX.unsigned_abs().into() }
        }
        ProtoType::Int64 | ProtoType::Sint64 | ProtoType::Sfixed64 => {
            Type::Whole { min: i64::MIN, max: i64::MAX.unsigned_abs() }
        }
        ProtoType::Message if field.type_name() == TIMESTAMP => Type::Time,
        ProtoType::Message => {
            let name = field.type_name().rsplit('.').next().unwrap_or_default();
            Type::Message(name.to_owned())
        }
        _ => Type::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_message_with_only_known_field_types() {
        fn check(message: &Message, depth: usize) {
            for field in &message.fields {
                let path = format!("{}.{}", message.name, field.name);
                match &field.of {
                    Type::Message(name) if depth < 12 => {
                        check(super::message(name).expect(&path), depth + 1);
                    }
                    Type::Message(_) => panic!("{path} is nested too deeply"),
                    Type::Other => panic!("{path} has a type that manifests cannot hold"),
                    _ => {}
                }
            }
        }
        for kind in Kind::ALL {
            check(of_kind(kind).unwrap_or_else(|| panic!("{kind}")), 0);
        }
    }

    #[test]
    fn a_field_has_its_names_type_and_comment() {
        let spec = message("PodSpec").unwrap();
        let field = spec.field("terminationGracePeriodSeconds").unwrap();
        assert_eq!(field, spec.field("termination_grace_period_seconds").unwrap());
        assert_eq!(field.of, Type::Whole { min: 0, max: 4_294_967_295 });
        assert!(field.comment.contains("SIGTERM"), "{field:?}");
        assert_eq!(spec.field("hostPID").unwrap().of, Type::Bool);
        let selector = spec.field("nodeSelector").unwrap();
        assert_eq!((selector.shape, &selector.of), (Shape::Map, &Type::Text));
        let data = message("Secret").unwrap().field("data").unwrap();
        assert_eq!((data.shape, &data.of), (Shape::Map, &Type::Bytes));
        let containers = spec.field("containers").unwrap();
        assert_eq!(containers.shape, Shape::List);
        assert_eq!(containers.of, Type::Message("Container".to_owned()));
    }
}
