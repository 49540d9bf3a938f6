//! The functions of the Kubernetes CEL libraries.
//!
//! The CEL library provides those whose cost is linear in their arguments. A call to any other is
//! rewritten to `@call(@budget, "name", [arguments])`, which charges the budget before it does the work.

mod lists;
mod objects;
mod strings;

use std::{
    mem,
    sync::{Arc, LazyLock},
};

use cel::{
    Env, ExecutionError, Value,
    common::{
        ast::{Expr, IdedExpr, ListExpr, LiteralValue},
        types::{CelList, CelString, DYN_TYPE},
        value::CowVal,
    },
    extensions,
    objects::OptionalValue,
};

use super::{budget, tree::visit_children_mut};
use crate::{format, pattern};

const CALL: &str = "@call";

/// The functions of the CEL library that expressions may call.
const BUILT_IN: &str = "bool bytes charAt contains double duration dyn endsWith flatten format \
    getDate getDayOfMonth getDayOfWeek getDayOfYear getFullYear getHours getMilliseconds getMinutes \
    getMonth getSeconds hasValue int lowerAscii optional.none optional.of optional.ofNonZeroValue \
    or orValue reverse size slice sort startsWith string strings.quote substring timestamp trim \
    type uint upperAscii value";

pub(super) static ENVIRONMENT: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = budget::environment();
    extensions::strings(&mut env)
        .and_then(|()| extensions::lists(&mut env))
        .and_then(|()| env.add_overload(CALL, "call", vec![DYN_TYPE, DYN_TYPE, DYN_TYPE], call))
        .expect("the function names are distinct");
    Arc::new(env)
});

pub(super) fn has_function(name: &str) -> bool {
    BUILT_IN.split(' ').any(|function| function == name) || is_linked(name)
}

fn is_linked(name: &str) -> bool {
    let libraries = [lists::FUNCTIONS, objects::FUNCTIONS, strings::FUNCTIONS];
    libraries.iter().flat_map(|names| names.split(' ')).any(|function| function == name)
        || name.strip_prefix("format.").and_then(format::for_rule).is_some()
}

/// Rewrites the calls to this module's functions. A method's receiver becomes the first argument.
pub(super) fn link(tree: &mut IdedExpr) {
    visit_children_mut(tree, &mut link);
    let Expr::Call(call) = &mut tree.expr else { return };
    if !is_linked(&call.func_name) {
        return;
    }
    let name = mem::replace(&mut call.func_name, CALL.to_owned());
    let arguments = call.target.take().map(|target| *target).into_iter().chain(call.args.drain(..));
    let operands = [
        Expr::Ident(budget::VARIABLE.to_owned()),
        Expr::Literal(LiteralValue::String(name.into())),
        Expr::List(ListExpr::new(arguments.collect())),
    ];
    call.args = operands.map(|expr| IdedExpr { id: tree.id, expr }).into();
}

fn call<'b, 'v>(operands: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, name, list] = &*operands else {
        return Err(ExecutionError::missing_argument_or_target());
    };
    let name = name.downcast_ref::<CelString>().map_or("", CelString::inner);
    let arguments = list.downcast_ref::<CelList>().into_iter().flat_map(CelList::inner);
    let arguments: Vec<Value> =
        arguments.map(|argument| argument.as_ref().try_into()).collect::<Result<_, _>>()?;
    let cost = cost(name, &arguments, budget::weight(list.as_ref()));
    budget::deduct(budget, i64::try_from(cost).unwrap_or(i64::MAX))?;
    let result = strings::call(name, &arguments)
        .or_else(|| lists::call(name, &arguments))
        .or_else(|| objects::call(name, &arguments))
        .ok_or_else(|| ExecutionError::function_error(name, "invalid arguments"))?;
    Ok(CowVal::Owned(result.try_into()?))
}

/// The cost of a call beyond reading its arguments, which take `weight` steps.
fn cost(name: &str, arguments: &[Value], weight: usize) -> usize {
    match (name, arguments) {
        ("matches" | "find" | "findAll", [Value::String(text), Value::String(source), ..]) => {
            pattern::compile_cost(source)
                + (1 + text.len() / 10).saturating_mul(1 + source.len() / 4)
        }
        ("replace", [Value::String(text), Value::String(from), Value::String(to), ..]) => {
            text.matches(from.as_str()).count().saturating_mul(1 + to.len())
        }
        ("split", [Value::String(text), Value::String(separator), ..]) => {
            text.matches(separator.as_str()).count()
        }
        ("join", [Value::List(items), Value::String(separator)]) => {
            items.len().saturating_mul(separator.len())
        }
        ("lists.range", [Value::Int(count)]) => {
            usize::try_from(*count).unwrap_or(0).saturating_mul(10)
        }
        (_, [Value::List(items), ..]) if name == "distinct" || name.starts_with("sets.") => {
            items.len().saturating_mul(weight)
        }
        _ => 0,
    }
}

fn optional(value: Option<Value>) -> Value {
    Value::Opaque(Arc::new(value.map_or_else(OptionalValue::none, OptionalValue::of)))
}

fn list(items: impl Iterator<Item = impl Into<Value>>) -> Value {
    Value::List(Arc::new(items.map(Into::into).collect()))
}

/// Converts the result of a search, with -1 for no match.
fn index(position: Option<usize>) -> Value {
    Value::Int(position.map_or(-1, |position| position as i64))
}
