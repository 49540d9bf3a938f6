//! Rewrites the YAML that release 0.5.0 accepts and serde-saphyr 3 refuses: standard types as
//! local tags, such as `!str`, integers of more than 64 bits, and floats with leading zeros.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Span, Tag};

const STANDARD_TYPES: [&str; 8] = ["binary", "bool", "float", "int", "map", "null", "seq", "str"];

/// Returns the rewritten text, with the same lines, or `None` if there is nothing to rewrite.
pub(super) fn rewrite(text: &str) -> Option<String> {
    let mut output = String::new();
    let mut copied = 0;
    // For each open mapping, whether its last node was a key. Keys are read as strings anyway.
    let mut parents: Vec<Option<bool>> = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if event.is_node() {
            let is_key = parents.last_mut().and_then(Option::as_mut).is_some_and(|is_key| {
                *is_key = !*is_key;
                *is_key
            });
            let number = portable_number(&event, span).filter(|_| !is_key);
            for (range, replacement) in standard_tag(&event, span).into_iter().chain(number) {
                output.extend([text.get(copied..range.start)?, &replacement]);
                copied = range.end;
            }
        }
        match event {
            Event::MappingStart { .. } => parents.push(Some(false)),
            Event::SequenceStart { .. } => parents.push(None),
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => _ = parents.pop(),
            _ => {}
        }
    }
    (copied > 0).then(|| output + &text[copied..])
}

fn standard_tag(event: &Event<'_>, span: Span) -> Option<(Range<usize>, String)> {
    let name = event.tag()?.suffix_in_namespace("!")?;
    let range = span.tag_span()?.byte_range()?;
    STANDARD_TYPES.contains(&&*name).then(|| (range, format!("!!{name}")))
}

/// A long decimal integer becomes a float, as in JSON. One such as a hash in hexadecimal becomes a
/// string.
fn portable_number(event: &Event<'_>, span: Span) -> Option<(Range<usize>, String)> {
    let (value, ScalarStyle::Plain { .. }) = event.scalar()? else { return None };
    let digits = value.strip_prefix(['+', '-']).unwrap_or(value);
    if !digits.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let is_decimal = digits.bytes().all(|byte| byte.is_ascii_digit());
    let replacement = match event.tag().map(Tag::suffix) {
        Some("float") if is_decimal => format!("{value}.0"),
        None if is_long_integer(value) && is_decimal => format!("{value}.0"),
        None if is_long_integer(value) => format!("'{value}'"),
        _ => return None,
    };
    Some((span.byte_range()?, replacement))
}

fn is_long_integer(value: &str) -> bool {
    // No shorter text exceeds 64 bits, and parsing is slow.
    if value.len() <= 16 {
        return false;
    }
    let limit = if value.starts_with('-') { i64::MIN.unsigned_abs() } else { u64::MAX };
    let digits = value.strip_prefix(['+', '-']).unwrap_or(value);
    serde_saphyr::from_str_with_options::<u128>(digits, super::options())
        .is_ok_and(|magnitude| magnitude > limit.into())
}
