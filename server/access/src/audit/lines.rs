//! Serializes audit records as consecutive JSON objects in a single buffer.

use std::{iter, ops::Range};

use boss_proto::raft::v1::Caller;
use serde::Serialize;

/// A batch of serialized records, in order.
#[derive(Default)]
pub(super) struct Lines<'a> {
    text: Vec<u8>,
    /// The end offset of each record.
    ends: Vec<usize>,
    /// The caller of the last write and the range of its serialized fields, which are reused
    /// because consecutive writes often have the same caller.
    caller: Option<(&'a Caller, Range<usize>)>,
}

/// The fields of a write record that identify the caller.
#[derive(Serialize)]
pub(super) struct CallerFields<'a> {
    user: &'a str,
    uid: &'a str,
    groups: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    token: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    certificate: &'a str,
}

impl<'a> Lines<'a> {
    /// Adds a record that is already serialized.
    pub(super) fn push(&mut self, record: &str) {
        self.text.extend_from_slice(record.as_bytes());
        self.ends.push(self.text.len());
    }

    /// Adds the record of a write: the fields of `header`, then those of its caller, then those of
    /// `details`.
    pub(super) fn push_write(
        &mut self,
        header: &impl Serialize,
        caller: &'a Caller,
        details: &impl Serialize,
    ) {
        self.append_fields(b'{', header);
        let cached = self
            .caller
            .as_ref()
            .filter(|(last, _)| *last == caller)
            .map(|(_, range)| range.clone());
        match cached {
            Some(range) => self.text.extend_from_within(range),
            None => {
                self.caller =
                    Some((caller, self.append_fields(b',', &CallerFields::from_caller(caller))))
            }
        }
        self.append_fields(b',', details);
        self.text.push(b'}');
        self.ends.push(self.text.len());
    }

    /// Returns the number of records.
    pub(super) fn count(&self) -> u64 {
        self.ends.len() as u64
    }

    /// Iterates over the records.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let starts = iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(move |(start, end)| &self.text[start..*end])
    }

    /// Appends the fields of a non-empty object, with `separator` in place of its opening brace and
    /// without its closing brace. Returns their range.
    fn append_fields(&mut self, separator: u8, object: &impl Serialize) -> Range<usize> {
        let start = self.text.len();
        serde_json::to_writer(&mut self.text, object)
            .expect("serializing strings and numbers to memory cannot fail");
        self.text[start] = separator;
        self.text.pop();
        start..self.text.len()
    }
}

impl<'a> CallerFields<'a> {
    pub(super) fn from_caller(caller: &'a Caller) -> Self {
        Self {
            user: &caller.username,
            uid: &caller.uid,
            groups: &caller.groups,
            token: &caller.token_id,
            certificate: &caller.certificate_serial,
        }
    }
}
