//! Edits CRIU's image files by field number, so that the fields of any CRIU version are kept.

use std::{fs, io, path::Path};

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// The two magic numbers at the start of an image.
const HEADER_BYTES: usize = 8;

/// The fields of a protobuf message, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Message(Vec<(u32, Value)>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Value {
    Number(u64),
    /// Any other wire type, without the length prefix.
    Bytes(WireType, Vec<u8>),
}

impl Message {
    pub(super) fn decode(mut bytes: &[u8]) -> io::Result<Self> {
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            let length = match wire_type {
                WireType::Varint => {
                    fields.push((field, Value::Number(decode_varint(&mut bytes)?)));
                    continue;
                }
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                WireType::LengthDelimited => decode_varint(&mut bytes)? as usize,
                WireType::StartGroup | WireType::EndGroup => return Err(malformed()),
            };
            let value = bytes.split_off(..length).ok_or_else(malformed)?;
            fields.push((field, Value::Bytes(wire_type, value.to_vec())));
        }
        Ok(Self(fields))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (field, value) in &self.0 {
            match value {
                Value::Number(number) => {
                    encode_key(*field, WireType::Varint, &mut bytes);
                    encode_varint(*number, &mut bytes);
                }
                Value::Bytes(wire_type, value) => {
                    encode_key(*field, *wire_type, &mut bytes);
                    if *wire_type == WireType::LengthDelimited {
                        encode_varint(value.len() as u64, &mut bytes);
                    }
                    bytes.extend_from_slice(value);
                }
            }
        }
        bytes
    }

    /// Returns the values of a repeated numeric field.
    pub(super) fn numbers(&self, field: u32) -> Vec<u64> {
        let value = |(number, value): &(u32, Value)| match value {
            Value::Number(value) if *number == field => Some(*value),
            _ => None,
        };
        self.0.iter().filter_map(value).collect()
    }

    /// Returns the value of a numeric field, or 0.
    pub(super) fn number(&self, field: u32) -> u64 {
        self.numbers(field).pop().unwrap_or(0)
    }

    pub(super) fn set_numbers(&mut self, field: u32, values: &[u64]) {
        self.0.retain(|(number, _)| *number != field);
        self.0.extend(values.iter().map(|value| (field, Value::Number(*value))));
    }

    /// Returns the value of a string field, or nothing.
    pub(super) fn text(&self, field: u32) -> &[u8] {
        match self.0.iter().rfind(|(number, _)| *number == field) {
            Some((_, Value::Bytes(_, text))) => text,
            _ => &[],
        }
    }

    pub(super) fn set_text(&mut self, field: u32, text: &[u8]) {
        self.0.retain(|(number, _)| *number != field);
        self.0.push((field, Value::Bytes(WireType::LengthDelimited, text.into())));
    }

    /// Changes each message in a field.
    pub(super) fn edit(
        &mut self,
        field: u32,
        mut change: impl FnMut(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        for (_, value) in self.0.iter_mut().filter(|(number, _)| *number == field) {
            let Value::Bytes(_, bytes) = value else { return Err(malformed()) };
            let mut message = Self::decode(bytes)?;
            change(&mut message)?;
            *bytes = message.encode();
        }
        Ok(())
    }
}

/// Returns the entries of an image.
pub(super) fn read_image(path: &Path) -> io::Result<Vec<Message>> {
    Ok(decode_image(&fs::read(path)?)?.1)
}

/// Returns the header and the entries.
fn decode_image(bytes: &[u8]) -> io::Result<(&[u8], Vec<Message>)> {
    let (header, mut rest) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
    let mut entries = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        rest = after;
        let entry = rest.split_off(..u32::from_ne_bytes(*length) as usize).ok_or_else(malformed)?;
        entries.push(Message::decode(entry)?);
    }
    Ok((header, entries))
}

/// Changes the entries of an image. The file is replaced, because it may be a hard link.
pub(super) fn edit_image(
    path: &Path,
    change: impl FnOnce(&mut [Message]) -> io::Result<()>,
) -> io::Result<()> {
    let bytes = fs::read(path)?;
    let (header, mut entries) = decode_image(&bytes)?;
    let original = entries.clone();
    change(&mut entries)?;
    if entries == original {
        return Ok(());
    }
    let mut edited = header.to_vec();
    for entry in entries.iter().map(Message::encode) {
        edited.extend((entry.len() as u32).to_ne_bytes());
        edited.extend(entry);
    }
    replace(path, &edited)
}

/// Changes the only entry of an image in which raw data follows that entry.
pub(super) fn edit_first_entry(path: &Path, change: impl FnOnce(&mut Message)) -> io::Result<()> {
    let bytes = fs::read(path)?;
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
    let (length, rest) = rest.split_first_chunk().ok_or_else(malformed)?;
    let length = u32::from_ne_bytes(*length) as usize;
    let (original, data) = rest.split_at_checked(length).ok_or_else(malformed)?;
    let mut entry = Message::decode(original)?;
    change(&mut entry);
    let entry = entry.encode();
    if entry == original {
        return Ok(());
    }
    replace(path, &[header, &(entry.len() as u32).to_ne_bytes(), &entry, data].concat())
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(temporary, path)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a file of the checkpoint is damaged")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whatever_decodes_keeps_its_fields(bytes in prop::collection::vec(0..40_u8, 0..12)) {
            if let Ok(message) = Message::decode(&bytes) {
                prop_assert_eq!(Message::decode(&message.encode()).unwrap(), message);
            }
        }
    }
}
