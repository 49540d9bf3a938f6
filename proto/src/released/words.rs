//! The enum values that released servers know. Given an unknown value, such a server would either
//! store it and treat it as the default, or reject every change to the object.
//!
//! Each line of `words.txt` has an apply version, a field, and the values that the version
//! introduced. The first line of a field also applies to all earlier versions. A value that is on
//! no line needs [`NEWEST`], and gets its line when that version is released.

use std::{collections::BTreeMap, sync::LazyLock};

use super::NEWEST;

const RELEASED: &str = include_str!("words.txt");

/// The released values of one field, each with the first apply version that knows it. Empty for a
/// free-text field.
pub(crate) struct ReleasedValues(BTreeMap<&'static str, u32>);

impl ReleasedValues {
    /// Returns the released values of a field, given its name in manifests.
    pub(crate) fn for_field(message: &str, field: &str) -> Self {
        static LINES: LazyLock<Vec<Line>> = LazyLock::new(|| lines().collect());
        let lines = LINES.iter().filter(|line| line.message == message && line.field == field);
        let values = lines.enumerate().flat_map(|(index, line)| {
            let since = if index == 0 { 0 } else { line.version };
            line.values.split(' ').map(move |value| (value, since))
        });
        Self(values.collect())
    }

    /// Whether servers of this apply version know the value. An empty value is the default and is
    /// always known.
    pub(crate) fn is_known(&self, value: &str, version: u32) -> bool {
        self.0.is_empty()
            || value.is_empty()
            || self.0.get(value).copied().unwrap_or(NEWEST) <= version
    }
}

struct Line {
    version: u32,
    message: &'static str,
    field: &'static str,
    values: &'static str,
}

fn lines() -> impl Iterator<Item = Line> {
    RELEASED.lines().filter_map(|line| {
        let (version, rest) = line.split_once(' ')?;
        let (name, values) = rest.split_once(' ')?;
        let (message, field) = name.split_once('.')?;
        Some(Line { version: version.parse().ok()?, message, field, values })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_names_a_field_of_a_released_version() {
        assert_eq!(lines().count(), RELEASED.lines().count());
        for Line { version, message, field, .. } in lines() {
            assert_eq!(crate::schema::message_of(message, field), Some(None), "{message}.{field}");
            assert!(version < NEWEST, "{message}.{field}");
        }
    }
}
