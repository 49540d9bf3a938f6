//! Converts JSON to the CEL types that its schema implies.

use std::collections::HashMap;

use cel::common::{
    types::{
        CelBool, CelBytes, CelDouble, CelDuration, CelInt, CelList, CelMap, CelNull, CelString,
        CelTimestamp,
    },
    value::Val,
};
use chrono::DateTime;
use serde_json::Value;

use crate::{format, node::Node};

pub(crate) fn to_cel<'v>(value: &'v Value, node: Option<&Node>) -> Box<dyn Val + 'v> {
    match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(value) => Box::new(CelBool::from(*value)),
        Value::Number(number) => {
            let float = number.as_f64().unwrap_or_default();
            match (node.map(Node::type_name), number.as_i64()) {
                (Some("integer"), None) => Box::new(CelInt::from(float as i64)),
                (Some("number"), _) | (_, None) => Box::new(CelDouble::from(float)),
                (_, Some(integer)) => Box::new(CelInt::from(integer)),
            }
        }
        Value::String(text) => {
            parse_formatted(text, node).unwrap_or_else(|| Box::new(CelString::from(text.as_str())))
        }
        Value::Array(items) => {
            let items = items.iter().map(|item| to_cel(item, node.and_then(Node::items)));
            Box::new(CelList::from(items.collect::<Vec<_>>()))
        }
        Value::Object(fields) => {
            // `has()` is false for a property that is null.
            let keeps_nulls = node.is_none_or(|node| node.properties.is_empty());
            let fields = fields.iter().filter(|(_, value)| keeps_nulls || !value.is_null());
            let entries = fields.map(|(name, value)| {
                (name.as_str().into(), to_cel(value, node.and_then(|node| node.field(name))))
            });
            Box::new(CelMap::from(entries.collect::<HashMap<_, _>>()))
        }
    }
}

fn parse_formatted<'v>(text: &str, node: Option<&Node>) -> Option<Box<dyn Val + 'v>> {
    Some(match node?.format?.name {
        "byte" => Box::new(CelBytes::from(format::parse_bytes(text)?)),
        "date" => Box::new(CelTimestamp::from(format::parse_date(text)?)),
        "date-time" => Box::new(CelTimestamp::from(DateTime::parse_from_rfc3339(text).ok()?)),
        "duration" => Box::new(CelDuration::from(format::parse_duration(text)?)),
        _ => return None,
    })
}
