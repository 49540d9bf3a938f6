//! Parses the records of a PAX extended header. They are delimited by their lengths: values may contain any byte.

use std::io;

use rustix::fs::Timespec;

use super::invalid;

const XATTR: &[u8] = b"SCHILY.xattr.";

/// Keys and values, in their order.
#[derive(Default)]
pub(super) struct Records(Vec<(Vec<u8>, Vec<u8>)>);

impl Records {
    /// Parses newline-terminated records of the form `LENGTH KEY=VALUE`, where the length
    /// includes the whole record.
    pub(super) fn parse(mut data: &[u8]) -> io::Result<Self> {
        let mut records = Vec::new();
        while data.first().is_some_and(|byte| *byte != 0) {
            let (key, value, rest) =
                split_record(data).ok_or_else(|| invalid("a PAX record is malformed"))?;
            records.push((key.to_vec(), value.to_vec()));
            data = rest;
        }
        Ok(Self(records))
    }

    /// The last value of a key. An empty value means that the header's field applies.
    pub(super) fn get(&self, key: &str) -> Option<&[u8]> {
        let (_, value) = self.0.iter().rfind(|(other, _)| other == key.as_bytes())?;
        (!value.is_empty()).then_some(value)
    }

    pub(super) fn number(&self, key: &str) -> io::Result<Option<u64>> {
        self.get(key).map(parse_decimal).transpose()
    }

    pub(super) fn time(&self, key: &str) -> io::Result<Option<Timespec>> {
        let parse = |text| parse_time(text).ok_or_else(|| invalid("a PAX timestamp is malformed"));
        self.get(key).map(parse).transpose()
    }

    pub(super) fn xattrs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let records = self.0.iter();
        records
            .filter_map(|(key, value)| Some((key.strip_prefix(XATTR)?.to_vec(), value.clone())))
            .collect()
    }

    /// Offset and length of each data region of a sparse file: in one record (version 0.1) or in repeated ones (0.0).
    pub(super) fn sparse_map(&self) -> io::Result<Vec<u64>> {
        if let Some(map) = self.get("GNU.sparse.map") {
            return map.split(|byte| *byte == b',').map(parse_decimal).collect();
        }
        let is_map_key = |key: &[u8]| matches!(key, b"GNU.sparse.offset" | b"GNU.sparse.numbytes");
        self.0
            .iter()
            .filter(|(key, _)| is_map_key(key))
            .map(|(_, value)| parse_decimal(value))
            .collect()
    }
}

pub(super) fn parse_decimal(text: &[u8]) -> io::Result<u64> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| invalid("a number in the PAX header is malformed"))
}

/// The key and the value of the first record, and what follows it.
fn split_record(data: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = data.iter().position(|byte| *byte == b' ')?;
    let length = usize::try_from(parse_decimal(&data[..space]).ok()?).ok()?;
    let (record, rest) = data.split_at_checked(length)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..], rest))
}

/// Parses a time such as `1700000000.123`, which may be before 1970.
fn parse_time(text: &[u8]) -> Option<Timespec> {
    let text = std::str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let digits = fraction.get(..9).unwrap_or(fraction);
    let nanoseconds = format!("{digits:0<9}").parse::<i64>().ok()?;
    if text.starts_with('-') && nanoseconds > 0 {
        return Some(Timespec {
            tv_sec: seconds.checked_sub(1)?,
            tv_nsec: 1_000_000_000 - nanoseconds,
        });
    }
    Some(Timespec { tv_sec: seconds, tv_nsec: nanoseconds })
}
