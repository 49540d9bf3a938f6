//! The CEL variables that describe a write. Each is converted on first use and then shared by all
//! expressions.

use std::{collections::HashMap, sync::OnceLock};

use boss_proto::{manifest, v1::Object};
use boss_schema::expression::tree::visit_children_mut;
use cel::{
    common::{
        ast::{CallExpr, Expr, IdedExpr, LiteralValue, operators},
        types::{
            CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt,
        },
        value::{CowVal, Val},
    },
    context::VariableResolver,
};
use serde::Serialize;
use serde_json::Value;

use super::{matching::Write, static_checks::VARIABLES};

type LazyValue = OnceLock<Box<dyn Val>>;

/// The variables that all policies share.
#[derive(Debug)]
pub(super) struct Variables<'w> {
    write: &'w Write<'w>,
    object: LazyValue,
    old_object: LazyValue,
    namespace_object: LazyValue,
    request: LazyValue,
}

impl<'w> Variables<'w> {
    pub(super) fn new(write: &'w Write<'w>) -> Self {
        let empty = LazyValue::new;
        Self {
            write,
            object: empty(),
            old_object: empty(),
            namespace_object: empty(),
            request: empty(),
        }
    }

    /// The number of objects that have been converted so far.
    pub(super) fn conversions(&self) -> usize {
        [&self.object, &self.old_object]
            .into_iter()
            .filter(|converted| converted.get().is_some())
            .count()
    }
}

impl VariableResolver for Variables<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        let write = self.write;
        let value = match name {
            "object" => self.object.get_or_init(|| object_to_cel(write.object)),
            "oldObject" => self.old_object.get_or_init(|| object_to_cel(write.old)),
            "namespaceObject" => {
                self.namespace_object.get_or_init(|| to_cel(&write.namespace_object))
            }
            "request" => self.request.get_or_init(|| to_cel(&Request::from_write(write))),
            _ => return None,
        };
        Some(CowVal::Borrowed(&**value))
    }
}

/// Converts a value to CEL. It must consist of strings, numbers, lists and maps with string keys.
pub(super) fn to_cel<T: Serialize + ?Sized>(value: &T) -> Box<dyn Val> {
    from_json(serde_json::to_value(value).unwrap_or_default())
}

fn object_to_cel(object: Option<&Object>) -> Box<dyn Val> {
    let mut value = serde_json::to_value(object.map(WithoutEnvelope)).unwrap_or_default();
    for path in INT64_PATHS {
        convert_to_number(&mut value, path);
    }
    from_json(value)
}

/// The paths of 64-bit integers. JSON encodes them as strings, but expressions compare them with
/// numbers. The resourceVersion is omitted, because it is opaque.
const INT64_PATHS: [&[&str]; 5] = [
    &["spec", "containers", "rlimits", "soft"],
    &["spec", "containers", "rlimits", "hard"],
    &["spec", "initContainers", "rlimits", "soft"],
    &["spec", "initContainers", "rlimits", "hard"],
    &["spec", "generation"],
];

fn convert_to_number(value: &mut Value, path: &[&str]) {
    match (value, path) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| convert_to_number(item, path)),
        (Value::Object(fields), [name, rest @ ..]) => {
            if let Some(inner) = fields.get_mut(*name) {
                convert_to_number(inner, rest);
            }
        }
        (value, []) => {
            if let Some(number) = value.as_str().and_then(|text| text.parse::<u64>().ok()) {
                *value = number.into();
            }
        }
        _ => {}
    }
}

fn from_json(value: Value) -> Box<dyn Val> {
    match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(value) => Box::new(CelBool::from(value)),
        // Integers become `int`, like integer literals, because `uint` and `int` cannot be added.
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => Box::new(CelInt::from(number)),
            (None, Some(number)) => Box::new(CelUInt::from(number)),
            (None, None) => Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::NAN))),
        },
        Value::String(text) => Box::new(CelString::from(text)),
        Value::Array(values) => {
            Box::new(CelList::from(values.into_iter().map(from_json).collect::<Vec<_>>()))
        }
        Value::Object(fields) => {
            let entries = fields
                .into_iter()
                .map(|(name, value)| (CelMapKey::String(name.into()), from_json(value)));
            Box::new(CelMap::from(entries.collect::<HashMap<_, _>>()))
        }
    }
}

/// Rewrites `object.metadata.name` to `object["metadata"]["name"]`. Otherwise the library treats it
/// as a qualified name and, on every evaluation, searches every scope for a variable with each of
/// its prefixes.
pub(super) fn rewrite_selects_as_indexing(expression: &mut IdedExpr) {
    visit_children_mut(expression, &mut rewrite_selects_as_indexing);
    let Expr::Select(select) = &mut expression.expr else { return };
    if select.test || !is_variable_path(&select.operand.expr) {
        return;
    }
    let field = LiteralValue::String(std::mem::take(&mut select.field).into());
    let field = IdedExpr { id: expression.id, expr: Expr::Literal(field) };
    let args = vec![std::mem::take(&mut *select.operand), field];
    expression.expr =
        Expr::Call(CallExpr { func_name: operators::INDEX.to_owned(), target: None, args });
}

/// Whether the expression is a variable or an element of one. Only then are field selection and
/// indexing equivalent.
fn is_variable_path(expression: &Expr) -> bool {
    match expression {
        Expr::Ident(name) => VARIABLES.contains(&name.as_str()),
        Expr::Call(call) => {
            call.func_name == operators::INDEX && is_variable_path(&call.args[0].expr)
        }
        _ => false,
    }
}

/// Serializes the message of an object's kind, without the envelope.
struct WithoutEnvelope<'a>(&'a Object);

impl Serialize for WithoutEnvelope<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        manifest::serialize_body(self.0, serializer)
    }
}

/// The variable `request`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Request<'a> {
    user: &'a str,
    groups: &'a [String],
    operation: &'static str,
    kind: &'static str,
    namespace: &'a str,
    name: &'a str,
    dry_run: bool,
}

impl<'a> Request<'a> {
    fn from_write(write: &Write<'a>) -> Self {
        Self {
            user: write.caller.username,
            groups: write.caller.groups,
            operation: write.operation.as_str(),
            kind: write.kind.as_str(),
            namespace: write.namespace,
            name: write.name,
            dry_run: write.dry_run,
        }
    }
}
