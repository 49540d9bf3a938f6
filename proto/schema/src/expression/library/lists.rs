//! The list and set libraries, and the helpers of two-variable macros.

use std::{cmp::Ordering, collections::HashMap};

use cel::Value;

use super::{index, list, optional};

pub(super) const FUNCTIONS: &str = "__merge __pairs distinct first indexOf isSorted join last \
    lastIndexOf lists.range max min sets.contains sets.equivalent sets.intersects sum";

/// Returns `None` for another function or for invalid arguments.
pub(super) fn call(name: &str, arguments: &[Value]) -> Option<Value> {
    match (name, arguments) {
        ("lists.range", [Value::Int(count)]) => Some(list(0..*count)),
        ("__pairs", [Value::Map(entries)]) => {
            Some(list(entries.map.iter().map(|(key, value)| vec![key.into(), value.clone()])))
        }
        (_, [Value::List(items), rest @ ..]) => call_method(name, items, rest),
        _ => None,
    }
}

fn call_method(name: &str, items: &[Value], arguments: &[Value]) -> Option<Value> {
    let contains_all = |all: &[Value], some: &[Value]| some.iter().all(|item| all.contains(item));
    Some(match (name, arguments) {
        ("isSorted", []) => items.is_sorted().into(),
        ("min", []) => extreme(items, Ordering::Less)?,
        ("max", []) => extreme(items, Ordering::Greater)?,
        ("sum", []) => match items {
            [] => Value::Int(0),
            [Value::String(_) | Value::List(_) | Value::Bytes(_), ..] => return None,
            [first, rest @ ..] => {
                rest.iter().try_fold(first.clone(), |sum, item| sum + item.clone()).ok()?
            }
        },
        ("first", []) => optional(items.first().cloned()),
        ("last", []) => optional(items.last().cloned()),
        ("indexOf", [wanted]) => index(items.iter().position(|item| item == wanted)),
        ("lastIndexOf", [wanted]) => index(items.iter().rposition(|item| item == wanted)),
        ("distinct", []) => {
            let is_first = |at: &usize| !items[..*at].contains(&items[*at]);
            list((0..items.len()).filter(is_first).map(|at| &items[at]))
        }
        ("join", []) => join(items, "")?,
        ("join", [Value::String(separator)]) => join(items, separator)?,
        ("sets.contains", [Value::List(other)]) => contains_all(items, other).into(),
        ("sets.equivalent", [Value::List(other)]) => {
            (contains_all(items, other) && contains_all(other, items)).into()
        }
        ("sets.intersects", [Value::List(other)]) => {
            items.iter().any(|item| other.contains(item)).into()
        }
        ("__pairs", []) => {
            list((0..).zip(items).map(|(at, item)| vec![Value::Int(at), item.clone()]))
        }
        ("__merge", []) => merge(items)?,
        _ => return None,
    })
}

fn extreme(items: &[Value], side: Ordering) -> Option<Value> {
    let mut best = items.first()?;
    for item in items {
        if item.partial_cmp(best)? == side {
            best = item;
        }
    }
    Some(best.clone())
}

fn join(items: &[Value], separator: &str) -> Option<Value> {
    let texts = items.iter().map(|item| match item {
        Value::String(text) => Some(text.as_str()),
        _ => None,
    });
    Some(texts.collect::<Option<Vec<_>>>()?.join(separator).into())
}

/// Merges maps that have no key in common.
fn merge(maps: &[Value]) -> Option<Value> {
    let mut merged = HashMap::new();
    for map in maps {
        let Value::Map(entries) = map else { return None };
        for (key, value) in entries.map.iter() {
            if merged.insert(key.clone(), value.clone()).is_some() {
                return None;
            }
        }
    }
    Some(merged.into())
}
