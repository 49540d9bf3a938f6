//! Serializes any message.

use pbjson::private::base64::{Engine, engine::general_purpose::STANDARD};
use serde::{
    Serialize, Serializer,
    ser::{Error, SerializeStruct},
};

use super::{Message, Ref};

impl Serialize for Ref<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Ref::Bool(value) => value.serialize(serializer),
            Ref::I32(value) => value.serialize(serializer),
            Ref::U32(value) => value.serialize(serializer),
            // JavaScript's numbers cannot hold 64 bits, so the mapping makes these strings.
            Ref::I64(value) => value.to_string().serialize(serializer),
            Ref::U64(value) => value.to_string().serialize(serializer),
            Ref::F64(value) => value.serialize(serializer),
            Ref::String(value) => value.serialize(serializer),
            Ref::Bytes(value) => STANDARD.encode(value).serialize(serializer),
            Ref::Timestamp(value) => value.serialize(serializer),
            Ref::Enum((names, numbers), number) => {
                match numbers.iter().position(|known| *known == number) {
                    Some(index) => names[index].serialize(serializer),
                    None => Err(S::Error::custom(format_args!("Invalid variant {number}"))),
                }
            }
            Ref::Message(message) => serialize_message(message, serializer),
            Ref::List(list) => serializer.collect_seq((0..list.count()).map(|at| list.item(at))),
            Ref::Map(map) => serializer.collect_map(map.entries()),
        }
    }
}

fn serialize_message<S: Serializer>(
    message: &dyn Message,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut count = 0;
    message.visit_fields(&mut |_, _| count += 1);
    let mut fields = serializer.serialize_struct(message.schema().name, count)?;
    let mut result = Ok(());
    message.visit_fields(&mut |name, value| {
        if result.is_ok() {
            result = fields.serialize_field(name, &value);
        }
    });
    result?;
    fields.end()
}
