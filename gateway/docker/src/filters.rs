//! The `filters` parameter of lists, prunes and events.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use boss_schema::pattern;
use regex::Regex;
use serde::Deserialize;

use crate::{
    error::{Error, Result},
    request::{Params, unix_time},
};

pub(crate) type Labels = BTreeMap<String, String>;

/// Clients send the values of a filter in either form.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Filters {
    values: BTreeMap<String, Vec<String>>,
    /// The values of `name` that are valid regular expressions.
    names: Vec<Arc<Regex>>,
}

impl Filters {
    /// Parses the filters of a request, and refuses those that are not `known`.
    pub(crate) fn parse(params: &Params, known: &[&str]) -> Result<Self> {
        let sent: BTreeMap<String, Values> =
            serde_json::from_str(params.get("filters").unwrap_or("{}"))
                .map_err(|error| Error::invalid(format!("invalid filter: {error}")))?;
        let mut filters = Self::default();
        for (name, values) in sent {
            if !known.contains(&name.as_str()) {
                let known = known.join(", ");
                return Err(Error::invalid(format!("invalid filter '{name}': use {known}")));
            }
            let values = match values {
                Values::List(list) => list,
                Values::Set(set) => set.into_keys().collect(),
            };
            filters.values.insert(name, values);
        }
        filters.names =
            filters.values("name").iter().flat_map(|name| pattern::compile(name)).collect();
        Ok(filters)
    }

    pub(crate) fn values(&self, name: &str) -> &[String] {
        self.values.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether the filter is absent, or one of its values passes the test.
    pub(crate) fn matches(&self, name: &str, test: impl Fn(&str) -> bool) -> bool {
        let values = self.values(name);
        values.is_empty() || values.iter().any(|value| test(value))
    }

    /// Applies the filter `name`, whose values are regular expressions.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        self.matches("name", |value| value == name)
            || self.names.iter().any(|pattern| pattern.is_match(name))
    }

    /// Applies the filters `label` and `label!`.
    pub(crate) fn matches_labels(&self, labels: &Labels) -> bool {
        let has = |label: &String| match label.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|actual| actual == value),
            None => labels.contains_key(label),
        };
        let excluded = self.values("label!");
        self.values("label").iter().all(has) && (excluded.is_empty() || !excluded.iter().all(has))
    }

    /// Returns the filter `until` in Unix milliseconds. It is a timestamp, or a duration before now.
    pub(crate) fn until_ms(&self, now_ms: u64) -> Result<Option<u64>> {
        let Some(text) = self.values("until").first() else { return Ok(None) };
        let now = Duration::from_millis(now_ms);
        let time = unix_time(text)
            .or_else(|| Some(now.saturating_sub(humantime::parse_duration(text).ok()?)))
            .or_else(|| humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok())
            .ok_or_else(|| {
                Error::invalid(format!("invalid filter 'until={text}': use a duration or UTC time"))
            })?;
        Ok(Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_filter_is_a_regular_expression_in_the_syntax_of_go() {
        for pattern in [r"^web-\d$", r"\w\w\w-\S", r"\bweb\b", r"\Qweb-\E1"] {
            let query = format!("filters={}", serde_json::json!({"name": [pattern]}));
            let filters = Filters::parse(&Params::parse(&query), &["name"]).unwrap();
            assert!(filters.matches_name("web-1") && !filters.matches_name("db-1"), "{pattern}");
        }
    }
}
