//! Finds the fields and enum values of an object that are newer than a given apply version. Older
//! servers drop what they do not know, so nothing may be stored until every server knows it. The
//! fields are found automatically from the protobuf descriptors.
//!
//! `released/5.txt` lists what servers of apply version 5 know: each message with its field
//! numbers. The files next to it do the same for later versions, and all other fields need
//! [`NEWEST`]. Once a version has been released and further fields are added, it gets its own file.
//! `released/words.txt` does the same for enum values.

pub(crate) mod words;

use std::{collections::BTreeMap, sync::LazyLock};

use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint},
};
use prost_types::{DescriptorProto, FileDescriptorSet, field_descriptor_proto::Label};

use self::words::ReleasedValues;
use crate::{v1::Object, wire::Wire};

/// The apply versions before the newest, each with the list of fields that its servers know.
const RELEASED: [(u32, &str); 15] = [
    (5, include_str!("released/5.txt")),
    (6, include_str!("released/6.txt")),
    (7, include_str!("released/7.txt")),
    (8, include_str!("released/8.txt")),
    (9, include_str!("released/9.txt")),
    (10, include_str!("released/10.txt")),
    (11, include_str!("released/11.txt")),
    (12, include_str!("released/12.txt")),
    (13, include_str!("released/13.txt")),
    (14, include_str!("released/14.txt")),
    (15, include_str!("released/15.txt")),
    (16, include_str!("released/16.txt")),
    (17, include_str!("released/17.txt")),
    (18, include_str!("released/18.txt")),
    (19, include_str!("released/19.txt")),
];
/// Servers of this apply version know every field.
pub const NEWEST: u32 = 21;
const PACKAGE: &str = "boss.v1";

static MESSAGES: LazyLock<BTreeMap<String, Message>> = LazyLock::new(messages);

/// The fields of a message by their numbers.
type Message = BTreeMap<u32, Field>;

struct Field {
    name: String,
    /// The name of the field's message type, if that is one of ours.
    message: Option<String>,
    is_repeated: bool,
    /// The first apply version that knows the field. Versions before 5 are treated as version 5.
    since: u32,
    values: ReleasedValues,
}

/// Returns the paths of the set fields that servers of this apply version would drop. Only the
/// outermost unknown field of each path is listed. An object of an unknown kind yields a single
/// entry that names the kind.
#[must_use]
pub fn newer_fields(object: &Object, version: u32) -> Vec<String> {
    split(object, version).0.fields
}

/// Returns the enum values that servers of this apply version do not know, each as `path: value`. A
/// misspelled value is included too, so validate the object first.
#[must_use]
pub fn newer_words(object: &Object, version: u32) -> Vec<String> {
    split(object, version).0.values
}

/// Returns the object as servers of this apply version would store it.
#[must_use]
pub fn without_newer_fields(object: &Object, version: u32) -> Object {
    let (_, known_bytes) = split(object, version);
    Object::from_slice(&known_bytes).unwrap_or_default()
}

/// Returns the newer fields and values, and the object's encoding without the newer fields.
fn split(object: &Object, version: u32) -> (VersionFilter, Vec<u8>) {
    let mut known_bytes = Vec::new();
    // User-facing paths start inside the envelope.
    let encoded = object.to_vec();
    // Earlier versions know the same fields as the first listed one.
    let mut filter = VersionFilter {
        version: version.max(RELEASED[0].0),
        fields: Vec::new(),
        values: Vec::new(),
    };
    let result = filter.copy_known("Object", &encoded, None, &mut known_bytes);
    result.expect("the object was just encoded");
    (filter, known_bytes)
}

/// Splits an encoded object into the fields that an apply version knows and those that it does not.
struct VersionFilter {
    version: u32,
    fields: Vec<String>,
    values: Vec<String>,
}

impl VersionFilter {
    /// Copies the fields that this version knows into `known_bytes`, and records the others.
    fn copy_known(
        &mut self,
        message: &str,
        mut encoded: &[u8],
        path: Option<&str>,
        known_bytes: &mut Vec<u8>,
    ) -> Result<(), prost::DecodeError> {
        let fields = MESSAGES.get(message);
        let mut counts = BTreeMap::<u32, usize>::new();
        while !encoded.is_empty() {
            let (number, wire_type) = decode_key(&mut encoded)?;
            let value = take_value(wire_type, &mut encoded)?;
            let index = counts.entry(number).or_default();
            let descriptor = fields.and_then(|fields| fields.get(&number));
            let path =
                descriptor.map(|field| field.path(path, *index, self.version)).unwrap_or_default();
            *index += 1;
            if descriptor.is_some_and(|field| field.since > self.version) {
                self.fields.push(path);
                continue;
            }
            encode_key(number, wire_type, known_bytes);
            if wire_type != WireType::LengthDelimited {
                known_bytes.extend_from_slice(value);
                continue;
            }
            if let (Some(field), Ok(text)) = (descriptor, str::from_utf8(value))
                && !field.values.is_known(text, self.version)
            {
                self.values.push(format!("{path}: {text}"));
            }
            let mut inner = Vec::new();
            match descriptor.and_then(|field| field.message.as_deref()) {
                Some(message) => self.copy_known(message, value, Some(&path), &mut inner)?,
                None => inner.extend_from_slice(value),
            }
            encode_varint(inner.len() as u64, known_bytes);
            known_bytes.extend_from_slice(&inner);
        }
        Ok(())
    }
}

/// Consumes the next value and returns it without its length prefix.
fn take_value<'a>(
    wire_type: WireType,
    encoded: &mut &'a [u8],
) -> Result<&'a [u8], prost::DecodeError> {
    let before = *encoded;
    let len = match wire_type {
        WireType::Varint => {
            decode_varint(encoded)?;
            let len = before.len() - encoded.len();
            return Ok(&before[..len]);
        }
        WireType::LengthDelimited => usize::try_from(decode_varint(encoded)?).unwrap_or(usize::MAX),
        WireType::ThirtyTwoBit => 4,
        // None of our messages uses the deprecated group encoding.
        WireType::SixtyFourBit | WireType::StartGroup | WireType::EndGroup => 8,
    };
    let (value, rest) = encoded.split_at(len.min(encoded.len()));
    *encoded = rest;
    Ok(value)
}

impl Field {
    fn path(&self, outer: Option<&str>, index: usize, version: u32) -> String {
        let index = if self.is_repeated { format!("[{index}]") } else { String::new() };
        match outer {
            Some("") => format!("{}{index}", self.name),
            Some(outer) => format!("{outer}.{}{index}", self.name),
            None if self.since <= version => String::new(),
            None => format!("kind {}", self.message.as_deref().unwrap_or(&self.name)),
        }
    }
}

fn messages() -> BTreeMap<String, Message> {
    let released = RELEASED.map(|(version, text)| (version, parse_released(text)));
    let files = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET)
        .expect("the build script wrote a valid descriptor set");
    let api_files = files.file.into_iter().filter(|file| file.package() == PACKAGE);
    api_files
        .flat_map(|file| file.message_type)
        .map(|message| (message.name().to_owned(), fields(&message, &released)))
        .collect()
}

/// The messages that an apply version knows, each with its field numbers.
type ReleasedFields = BTreeMap<&'static str, Vec<u32>>;

fn fields(message: &DescriptorProto, released: &[(u32, ReleasedFields)]) -> Message {
    let since = |number: &u32| {
        let has_field = |release: &&(u32, ReleasedFields)| {
            release.1.get(message.name()).is_some_and(|numbers| numbers.contains(number))
        };
        released.iter().find(has_field).map_or(NEWEST, |(version, _)| *version)
    };
    let field = |field: &prost_types::FieldDescriptorProto| {
        let number = u32::try_from(field.number()).expect("numbers of fields are positive");
        let inner = field.type_name().strip_prefix(&format!(".{PACKAGE}.")).unwrap_or_default();
        let descriptor = Field {
            name: field.json_name().to_owned(),
            // A map has a nested entry type. None of our maps has messages as values.
            message: (!inner.is_empty() && !inner.contains('.')).then(|| inner.to_owned()),
            is_repeated: field.label() == Label::Repeated,
            since: since(&number),
            values: ReleasedValues::for_field(message.name(), field.json_name()),
        };
        (number, descriptor)
    };
    message.field.iter().map(field).collect()
}

fn parse_released(text: &'static str) -> ReleasedFields {
    let numbers = |range: &str| -> Option<std::ops::RangeInclusive<u32>> {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let message = |line: &'static str| {
        let (name, ranges) = line.split_once(' ').unwrap_or((line, ""));
        (name, ranges.split(' ').filter_map(numbers).flatten().collect())
    };
    text.lines().map(message).collect()
}

#[cfg(test)]
mod tests;
