//! The string formats of schemas and of the CEL format library.

use std::net::{Ipv4Addr, Ipv6Addr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, TimeDelta};

use crate::pattern;

/// A named check of a string.
#[derive(Debug)]
pub(crate) struct Format {
    pub(crate) name: &'static str,
    pub(crate) accepts: fn(&str) -> bool,
}

const fn format(name: &'static str, accepts: fn(&str) -> bool) -> Format {
    Format { name, accepts }
}

/// The values of `format` that are checked. As in Kubernetes, others are ignored.
static SCHEMA_FORMATS: &[Format] = &[
    format("byte", |text| parse_bytes(text).is_some()),
    format("cidr", |text| text.parse::<ipnet::IpNet>().is_ok()),
    format("date", |text| parse_date(text).is_some()),
    format("date-time", |text| DateTime::parse_from_rfc3339(text).is_ok()),
    format("datetime", |text| DateTime::parse_from_rfc3339(text).is_ok()),
    format("duration", |text| parse_duration(text).is_some()),
    format("email", |text| matches(r"^[^@]+@[^@\s]+$", text)),
    format("hostname", |text| text.len() <= 255 && matches(r"^[\pL\pS\d][-.\pL\pS\d]*$", text)),
    format("ipv4", |text| text.parse::<Ipv4Addr>().is_ok()),
    format("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    format("k8s-long-name", is_subdomain),
    format("k8s-short-name", is_label),
    format("mac", |text| matches(r"(?i)^([\da-f]{2}[-:.]?){5,19}[\da-f]{2}$", text)),
    format("uri", |text| matches(r"^(/|[A-Za-z][-+.A-Za-z\d]*:)[^\x00-\x1f]*$", text)),
    format("uuid", |text| matches(r"(?i)^[\da-f]{8}(-?[\da-f]{4}){4}[\da-f]{8}$", text)),
];

/// The formats that only rules can name.
static RULE_FORMATS: &[Format] = &[
    format("dns1123Label", is_label),
    format("dns1123LabelPrefix", |text| is_label(&complete_prefix(text))),
    format("dns1123Subdomain", is_subdomain),
    format("dns1123SubdomainPrefix", |text| is_subdomain(&complete_prefix(text))),
    format("dns1035Label", is_dns1035_label),
    format("dns1035LabelPrefix", |text| is_dns1035_label(&complete_prefix(text))),
    format("labelValue", |text| text.is_empty() || is_label_value(text)),
    format("qualifiedName", |text| match text.split_once('/') {
        Some((prefix, name)) => is_subdomain(prefix) && is_label_value(name),
        None => is_label_value(text),
    }),
];

pub(crate) fn for_schema(name: &str) -> Option<&'static Format> {
    SCHEMA_FORMATS.iter().find(|format| format.name == name)
}

pub(crate) fn for_rule(name: &str) -> Option<&'static Format> {
    RULE_FORMATS.iter().chain(SCHEMA_FORMATS).find(|format| format.name == name)
}

fn matches(source: &'static str, text: &str) -> bool {
    pattern::compile(source).is_ok_and(|regex| regex.is_match(text))
}

fn is_subdomain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(|part| matches(r"^[a-z\d]([-a-z\d]*[a-z\d])?$", part))
}

fn is_label(text: &str) -> bool {
    text.len() <= 63 && !text.contains('.') && is_subdomain(text)
}

fn is_dns1035_label(text: &str) -> bool {
    text.starts_with(char::is_alphabetic) && is_label(text)
}

fn is_label_value(text: &str) -> bool {
    text.len() <= 63 && matches(r"^[A-Za-z\d]([-\w.]*[A-Za-z\d])?$", text)
}

/// A prefix may end with a hyphen, because a generated suffix follows it.
fn complete_prefix(text: &str) -> String {
    text.strip_suffix('-').map_or_else(|| text.to_owned(), |rest| format!("{rest}a"))
}

pub(crate) fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

pub(crate) fn parse_date(text: &str) -> Option<DateTime<FixedOffset>> {
    let date = NaiveDate::parse_from_str(text, "%Y-%m-%d").ok().filter(|_| text.len() == 10)?;
    Some(date.and_time(NaiveTime::MIN).and_utc().fixed_offset())
}

/// Parses a duration such as `1h30m` or `2 days`.
pub(crate) fn parse_duration(text: &str) -> Option<TimeDelta> {
    let mut seconds = (text == "0").then_some(0.0);
    for term in pattern::compile(r"([\d.]+)\s*([A-Za-zµ]+)").ok()?.captures_iter(text) {
        let unit = match term[2].to_ascii_lowercase().as_str() {
            "ns" => 1e-9,
            "us" | "µs" => 1e-6,
            "ms" => 1e-3,
            "s" | "sec" | "second" | "seconds" => 1.0,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hr" | "hour" | "hours" => 3600.0,
            "d" | "day" | "days" => 86_400.0,
            "w" | "wk" | "week" | "weeks" => 604_800.0,
            _ => return None,
        };
        *seconds.get_or_insert(0.0) += term[1].parse::<f64>().ok()? * unit;
    }
    let duration = TimeDelta::nanoseconds((seconds? * 1e9).round() as i64);
    Some(if text.starts_with('-') { -duration } else { duration })
}
