//! Deserializes into any message. Unknown and duplicate fields are errors.

use std::fmt::{self, Formatter};

use pbjson::private::{BytesDeserialize, NumberDeserialize};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Unexpected, Visitor},
};

use super::{Field, List, Map, Message, Mut, Schema, Variants};

impl<'de> DeserializeSeed<'de> for Mut<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        match self {
            Mut::Bool(value) => *value = Deserialize::deserialize(input)?,
            Mut::I32(value) => *value = NumberDeserialize::deserialize(input)?.0,
            Mut::U32(value) => *value = NumberDeserialize::deserialize(input)?.0,
            Mut::I64(value) => *value = NumberDeserialize::deserialize(input)?.0,
            Mut::U64(value) => *value = NumberDeserialize::deserialize(input)?.0,
            Mut::F64(value) => *value = NumberDeserialize::deserialize(input)?.0,
            Mut::String(value) => *value = Deserialize::deserialize(input)?,
            Mut::Bytes(value) => *value = BytesDeserialize::deserialize(input)?.0,
            Mut::Timestamp(value) => *value = Deserialize::deserialize(input)?,
            Mut::Enum(variants, value) => *value = input.deserialize_any(EnumVisitor(variants))?,
            Mut::Message(message) => {
                let schema = message.schema();
                input.deserialize_struct(schema.name, schema.keys, MessageVisitor(message))?;
            }
            Mut::List(list) => input.deserialize_seq(ListVisitor(list))?,
            Mut::Map(map) => input.deserialize_map(MapVisitor(map))?,
        }
        Ok(())
    }
}

struct MessageVisitor<'a>(&'a mut dyn Message);

impl<'de> Visitor<'de> for MessageVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "struct {}", self.0.schema().name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let schema = self.0.schema();
        let mut set_members = 0_u128;
        while let Some(field) = entries.next_key_seed(KeyVisitor(schema))? {
            if set_members & (1 << field.member) != 0 {
                return Err(Error::duplicate_field(schema.keys[usize::from(field.json_key)]));
            }
            let is_set = entries.next_value_seed(FieldVisitor { message: &mut *self.0, field })?;
            set_members |= u128::from(is_set) << field.member;
        }
        Ok(())
    }
}

struct KeyVisitor(&'static Schema);

impl<'de> DeserializeSeed<'de> for KeyVisitor {
    type Value = Field;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Field, D::Error> {
        input.deserialize_identifier(self)
    }
}

impl Visitor<'_> for KeyVisitor {
    type Value = Field;

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "expected one of: {:?}", self.0.keys)
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Field, E> {
        match self.0.keys.iter().position(|known| *known == key) {
            Some(index) => Ok(self.0.fields[index]),
            None => Err(E::unknown_field(key, self.0.keys)),
        }
    }
}

/// Reads a field's value, and returns whether that has set the field.
struct FieldVisitor<'a> {
    message: &'a mut dyn Message,
    field: Field,
}

impl<'de> DeserializeSeed<'de> for FieldVisitor<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<bool, D::Error> {
        if self.field.is_optional { input.deserialize_option(self) } else { self.visit_some(input) }
    }
}

impl<'de> Visitor<'de> for FieldVisitor<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("option")
    }

    fn visit_none<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<bool, D::Error> {
        let value = self.message.field_mut(self.field.number);
        value.expect("the schema lists only the message's fields").deserialize(input)?;
        Ok(true)
    }
}

struct ListVisitor<'a>(&'a mut dyn List);

impl<'de> Visitor<'de> for ListVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.0.reserve_items(items.size_hint().unwrap_or(0).min(RESERVED_ITEMS_MAX));
        while items.next_element_seed(NextItem(&mut *self.0))?.is_some() {}
        Ok(())
    }
}

/// How far the length that a format announces is trusted.
const RESERVED_ITEMS_MAX: usize = 256;

/// Appends an item only once the input is known to have one.
struct NextItem<'a>(&'a mut dyn List);

impl<'de> DeserializeSeed<'de> for NextItem<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        self.0.push_default().deserialize(input)
    }
}

struct MapVisitor<'a>(&'a mut dyn Map);

impl<'de> Visitor<'de> for MapVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(key) = entries.next_key()? {
            entries.next_value_seed(self.0.insert_default(key))?;
        }
        Ok(())
    }
}

/// Reads an enum's value, by name or by number.
struct EnumVisitor(&'static Variants);

impl EnumVisitor {
    fn known<E: Error>(&self, number: Option<i32>, found: Unexpected<'_>) -> Result<i32, E> {
        let (_, numbers) = self.0;
        number
            .filter(|number| numbers.contains(number))
            .ok_or_else(|| E::invalid_value(found, self))
    }
}

impl Visitor<'_> for EnumVisitor {
    type Value = i32;

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (names, _) = self.0;
        write!(f, "expected one of: {names:?}")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i32, E> {
        self.known(number.try_into().ok(), Unexpected::Signed(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i32, E> {
        self.known(number.try_into().ok(), Unexpected::Unsigned(number))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<i32, E> {
        let (names, numbers) = self.0;
        match names.iter().position(|known| *known == name) {
            Some(index) => Ok(numbers[index]),
            None => Err(E::unknown_variant(name, names)),
        }
    }
}
