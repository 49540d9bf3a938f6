//! The JSON mapping of protobuf, for the generated messages.
//!
//! The generated code only names a message's fields and hands out references to them. One serializer
//! and one deserializer then serve all messages, where derived ones would be compiled for each
//! message and each format.

mod deserialize;
mod serialize;

use std::collections::BTreeMap;

use bytes::Bytes;
use pbjson_types::Timestamp;

/// The names of a message and its fields.
struct Schema {
    name: &'static str,
    /// The protobuf name and the JSON name of every field.
    keys: &'static [&'static str],
    /// The field that each of `keys` names.
    fields: &'static [Field],
}

#[derive(Clone, Copy)]
struct Field {
    /// The argument of [`Message::field_mut`].
    number: u32,
    /// The position of the field's JSON name in [`Schema::keys`].
    json_key: u8,
    /// The position in the Rust struct, which the fields of a oneof share. It is below 128.
    member: u8,
    /// Whether `null` leaves the field unset, instead of being an error.
    is_optional: bool,
}

/// The names and numbers of an enum's values.
type Variants = (&'static [&'static str], &'static [i32]);

trait Message {
    fn schema(&self) -> &'static Schema;

    /// Calls `visit` with the JSON name and the value of each field that is set.
    fn visit_fields(&self, visit: &mut dyn FnMut(&'static str, Ref<'_>));

    /// Marks a field as set, and returns it.
    fn field_mut(&mut self, number: u32) -> Option<Mut<'_>>;
}

trait List {
    fn count(&self) -> usize;
    fn item(&self, index: usize) -> Ref<'_>;
    fn reserve_items(&mut self, count: usize);
    fn push_default(&mut self) -> Mut<'_>;
}

trait Map {
    fn entries(&self) -> Vec<(&str, Ref<'_>)>;
    fn insert_default(&mut self, key: String) -> Mut<'_>;
}

/// Any type that a field can have, except an enum, which prost stores as a number.
trait Value {
    fn json_ref(&self) -> Ref<'_>;
    fn json_mut(&mut self) -> Mut<'_>;
}

macro_rules! values {
    ($($variant:ident($scalar:ty)),+) => {
        #[derive(Clone, Copy)]
        enum Ref<'a> {
            $($variant(&'a $scalar),)+
            Enum(&'static Variants, i32),
            Message(&'a dyn Message),
            List(&'a dyn List),
            Map(&'a dyn Map),
        }

        enum Mut<'a> {
            $($variant(&'a mut $scalar),)+
            Enum(&'static Variants, &'a mut i32),
            Message(&'a mut dyn Message),
            List(&'a mut dyn List),
            Map(&'a mut dyn Map),
        }

        $(impl Value for $scalar {
            fn json_ref(&self) -> Ref<'_> {
                Ref::$variant(self)
            }

            fn json_mut(&mut self) -> Mut<'_> {
                Mut::$variant(self)
            }
        })+
    };
}

values!(
    Bool(bool),
    I32(i32),
    U32(u32),
    I64(i64),
    U64(u64),
    F64(f64),
    String(String),
    Bytes(Bytes),
    Timestamp(Timestamp)
);

impl<T: Message> Value for T {
    fn json_ref(&self) -> Ref<'_> {
        Ref::Message(self)
    }

    fn json_mut(&mut self) -> Mut<'_> {
        Mut::Message(self)
    }
}

impl<T: Value + Default> List for Vec<T> {
    fn count(&self) -> usize {
        self.len()
    }

    fn item(&self, index: usize) -> Ref<'_> {
        self[index].json_ref()
    }

    fn reserve_items(&mut self, count: usize) {
        self.reserve_exact(count);
    }

    fn push_default(&mut self) -> Mut<'_> {
        self.push_mut(T::default()).json_mut()
    }
}

impl<T: Value + Default> Map for BTreeMap<String, T> {
    fn entries(&self) -> Vec<(&str, Ref<'_>)> {
        self.iter().map(|(key, value)| (key.as_str(), value.json_ref())).collect()
    }

    fn insert_default(&mut self, key: String) -> Mut<'_> {
        self.entry(key).insert_entry(T::default()).into_mut().json_mut()
    }
}

/// Implements serde's traits for a message, or for an enum with the given variants.
macro_rules! impl_serde {
    ($message:ty) => {
        impl serde::Serialize for $message {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Ref::Message(self).serialize(serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $message {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let mut message = Self::default();
                serde::de::DeserializeSeed::deserialize(Mut::Message(&mut message), input)?;
                Ok(message)
            }
        }
    };
    ($enum:ty, $variants:expr) => {
        impl serde::Serialize for $enum {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str_name())
            }
        }

        impl<'de> serde::Deserialize<'de> for $enum {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let mut number = 0;
                serde::de::DeserializeSeed::deserialize(Mut::Enum($variants, &mut number), input)?;
                Self::try_from(number).map_err(serde::de::Error::custom)
            }
        }
    };
}

#[allow(clippy::all, unused_variables, reason = "generated code")]
mod generated {
    use super::{Field, Message, Mut, Ref, Schema, Value, Variants};
    use crate::v1;

    include!(concat!(env!("OUT_DIR"), "/json.rs"));
}

#[cfg(test)]
mod tests;
