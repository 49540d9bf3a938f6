//! Regular expressions, and the string functions whose cost or result can exceed their arguments.

use cel::Value;

use super::{index, list};
use crate::pattern;

pub(super) const FUNCTIONS: &str = "find findAll indexOf lastIndexOf matches replace split";

/// Returns `None` for another function or for invalid arguments.
pub(super) fn call(name: &str, arguments: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(needle), rest @ ..] = arguments else { return None };
    let needle = needle.as_str();
    let regex = || pattern::compile(needle).ok();
    // The optional last argument: an offset, or a limit that is unlimited if negative.
    let number = match rest.last() {
        Some(Value::Int(number)) => Some(usize::try_from(*number).unwrap_or(usize::MAX)),
        _ => None,
    };
    let limit = number.unwrap_or(usize::MAX);
    let byte_offset = |nth| text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(nth);
    let char_index = |found: Option<usize>| index(found.map(|at| text[..at].chars().count()));
    Some(match (name, rest) {
        ("matches", []) => regex()?.is_match(text).into(),
        ("find", []) => regex()?.find(text).map_or("", |found| found.as_str()).into(),
        ("findAll", _) => list(regex()?.find_iter(text).take(limit).map(|found| found.as_str())),
        ("replace", [Value::String(to), ..]) => text.replacen(needle, to, limit).into(),
        ("split", _) if needle.is_empty() => {
            list(text.splitn(limit.saturating_add(1), "").skip(1).filter(|part| !part.is_empty()))
        }
        ("split", _) => list(text.splitn(limit, needle)),
        ("indexOf", _) => {
            let start = byte_offset(number.unwrap_or(0))?;
            char_index(text[start..].find(needle).map(|at| start + at))
        }
        ("lastIndexOf", _) => {
            let end = number.map_or(Some(text.len()), byte_offset)? + needle.len();
            char_index(text[..text.floor_char_boundary(end)].rfind(needle))
        }
        _ => return None,
    })
}
