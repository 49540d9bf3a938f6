//! The cost budget of an evaluation.
//!
//! The CEL library has no cost limit, so every loop is charged before it begins:
//! `LIST.all(x, BODY)` is evaluated as `@charge(@budget, LIST, steps of BODY).all(x, BODY)`.
//!
//! Values are also charged by their size, with `@weigh(@budget, VALUE)`. This applies wherever they
//! are copied, because a few doublings would otherwise exhaust memory, and inside loops also
//! wherever they are scanned in full.

use std::{
    any::Any,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicI64, Ordering},
    },
};

use cel::{
    Env, ExecutionError,
    common::{
        ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators},
        types::{CelBytes, CelInt, CelList, CelMap, CelOptional, CelString, DYN_TYPE, Type},
        value::{CowVal, StaticVal, Val},
    },
};

use super::tree::{count_nodes, visit_children_mut};

/// The variable that holds an expression's budget. Its name cannot be written in CEL source.
pub const VARIABLE: &str = "@budget";
const CHARGE: &str = "@charge";
const WEIGH: &str = "@weigh";
/// The number of bytes of a string that can be copied or scanned in less than the time of one step.
const BYTES_PER_STEP: usize = 64;

/// Operators that take only booleans as conditions and scan no value.
const LOGICAL_OPERATORS: [&str; 5] = [
    operators::CONDITIONAL,
    operators::LOGICAL_AND,
    operators::LOGICAL_OR,
    operators::LOGICAL_NOT,
    operators::NOT_STRICTLY_FALSE,
];
/// Operators that select an element of their first operand and scan only the key.
const INDEX_OPERATORS: [&str; 3] = [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT];
/// Operators that scan no more than the smaller of their two operands.
const COMPARISON_OPERATORS: [&str; 8] = [
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::LESS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::GREATER_EQUALS,
    "startsWith",
    "endsWith",
];

/// The standard library without regular expressions, and the metering functions.
pub static ENVIRONMENT: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(environment()));

pub(super) fn environment() -> Env {
    let mut env = Env::stdlib();
    env.add_overload(CHARGE, "charge_for_loop", vec![DYN_TYPE, DYN_TYPE, DYN_TYPE], charge)
        .expect("the name is reserved");
    env.add_overload(WEIGH, "charge_for_value", vec![DYN_TYPE, DYN_TYPE], weigh)
        .expect("the name is reserved");
    env
}

/// The number of remaining steps.
#[derive(Debug, Clone)]
pub struct Budget(Arc<AtomicI64>);

impl Budget {
    /// Creates a budget of this many steps.
    #[must_use]
    pub fn new(steps: i64) -> Self {
        Self(Arc::new(AtomicI64::new(steps)))
    }

    /// Resets the budget for the next policy. Clones share the new value.
    pub fn reset(&self, steps: i64) {
        self.0.store(steps, Ordering::Relaxed);
    }

    /// Deducts work that is done outside an expression. Returns whether the budget covers it.
    pub(crate) fn spend(&self, steps: usize) -> bool {
        let steps = i64::from(i32::try_from(steps).unwrap_or(i32::MAX));
        !self.is_exhausted() && self.0.fetch_sub(steps, Ordering::Relaxed) >= steps
    }

    /// Whether the budget was exceeded, in which case the result of the evaluation is meaningless.
    pub fn is_exhausted(&self) -> bool {
        self.0.load(Ordering::Relaxed) < 0
    }
}

impl StaticVal for Budget {}

impl Val for Budget {
    fn get_type(&self) -> &Type {
        Self::cel_type()
    }

    fn cel_type() -> &'static Type {
        &DYN_TYPE
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn equals(&self, _other: &dyn Val) -> bool {
        false
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v>
    where
        Self: 'v,
    {
        Box::new(self.clone())
    }
}

fn charge<'b, 'v>(mut arguments: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let steps = arguments.pop();
    let (Some(list), Some(budget)) = (arguments.pop(), arguments.pop()) else {
        return Err(ExecutionError::missing_argument_or_target());
    };
    let steps = steps
        .and_then(|steps| steps.downcast_ref::<CelInt>().map(|steps| *steps.inner()))
        .unwrap_or(i64::MAX);
    // A value without a size fails as a loop's range anyway.
    let iterations = list.as_sizer().map_or(1, |sizer| *sizer.size().inner());
    deduct(&budget, iterations.saturating_mul(steps))?;
    Ok(list)
}

fn weigh<'b, 'v>(mut arguments: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let (Some(value), Some(budget)) = (arguments.pop(), arguments.pop()) else {
        return Err(ExecutionError::missing_argument_or_target());
    };
    deduct(&budget, i64::try_from(weight(value.as_ref())).unwrap_or(i64::MAX))?;
    Ok(value)
}

pub(super) fn deduct(budget: &CowVal<'_, '_>, cost: i64) -> Result<(), ExecutionError> {
    let Some(Budget(remaining)) = budget.downcast_ref::<Budget>() else {
        return Err(ExecutionError::undeclared_reference(VARIABLE));
    };
    let cost = cost.clamp(0, i64::from(i32::MAX));
    if remaining.fetch_sub(cost, Ordering::Relaxed) < cost {
        // Later charges in the same evaluation must also fail, and must not wrap around.
        remaining.store(-1, Ordering::Relaxed);
        return Err(ExecutionError::function_error(
            "policy",
            "the expression takes too many steps",
        ));
    }
    Ok(())
}

/// Returns the number of steps needed to traverse a value: one for each nested value, and more for
/// long strings.
pub(crate) fn weight(value: &dyn Val) -> usize {
    let content_weight: usize = if let Some(text) = value.downcast_ref::<CelString>() {
        text.inner().len() / BYTES_PER_STEP
    } else if let Some(bytes) = value.downcast_ref::<CelBytes>() {
        bytes.inner().len() / BYTES_PER_STEP
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        list.inner().iter().map(|item| weight(item.as_ref())).sum()
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        map.inner().iter().map(|(key, value)| weight(key.inner()) + weight(value.as_ref())).sum()
    } else if let Some(optional) = value.downcast_ref::<CelOptional>() {
        optional.inner().map_or(0, |inner_value| 1 + weight(inner_value))
    } else {
        0
    };
    1 + content_weight
}

/// The number of times that a subexpression is evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evaluations {
    Once,
    /// Once for each iteration of an enclosing loop.
    Many,
}

/// Instruments an expression to charge for its loops and for the values that it copies or scans.
pub fn meter(expression: &mut IdedExpr) {
    meter_node(expression, Evaluations::Once);
}

/// Like [`meter`], but also charges calls outside loops, for an expression that is evaluated for
/// each item of a list.
pub(super) fn meter_repeated(expression: &mut IdedExpr) {
    meter_node(expression, Evaluations::Many);
}

fn meter_node(expression: &mut IdedExpr, evaluations: Evaluations) {
    if let Expr::Comprehension(comprehension) = &mut expression.expr {
        return meter_loop(comprehension, evaluations);
    }
    visit_children_mut(expression, &mut |child| meter_node(child, evaluations));
    match &mut expression.expr {
        Expr::List(_) | Expr::Map(_) => visit_children_mut(expression, &mut wrap_in_weigh),
        Expr::Call(call) => meter_call(call, evaluations),
        _ => {}
    }
}

fn meter_call(call: &mut CallExpr, evaluations: Evaluations) {
    let name = call.func_name.as_str();
    // Outside loops, only operations that grow a value are charged, because objects have their own
    // size limit.
    if LOGICAL_OPERATORS.contains(&name)
        || (evaluations == Evaluations::Once && name != operators::ADD)
    {
        return;
    }
    let mut operands = call.target.as_deref().into_iter().chain(&call.args);
    if COMPARISON_OPERATORS.contains(&name) && operands.any(is_negligible) {
        return;
    }
    let skipped_args = usize::from(INDEX_OPERATORS.contains(&name));
    call.target
        .as_deref_mut()
        .into_iter()
        .chain(call.args.iter_mut().skip(skipped_args))
        .for_each(wrap_in_weigh);
}

fn meter_loop(comprehension: &mut ComprehensionExpr, evaluations: Evaluations) {
    let body = count_nodes(&comprehension.loop_step) + count_nodes(&comprehension.loop_cond);
    for part in
        [&mut comprehension.iter_range, &mut comprehension.accu_init, &mut comprehension.result]
    {
        meter_node(part, evaluations);
    }
    for part in [&mut comprehension.loop_cond, &mut comprehension.loop_step] {
        meter_node(part, Evaluations::Many);
    }
    if evaluations == Evaluations::Many {
        // Each iteration copies its item.
        wrap_in_weigh(&mut comprehension.iter_range);
    }
    let steps =
        Expr::Literal(LiteralValue::Int(CelInt::from(i64::try_from(body).unwrap_or(i64::MAX))));
    let steps = IdedExpr { id: comprehension.iter_range.id, expr: steps };
    wrap_in_call(CHARGE, &mut comprehension.iter_range, Some(steps));
}

/// Wraps a value in a charge for its size, unless the size is negligible.
fn wrap_in_weigh(value: &mut IdedExpr) {
    if !is_negligible(value) {
        wrap_in_call(WEIGH, value, None);
    }
}

/// Whether a value's size is negligible, or its elements were already charged.
fn is_negligible(value: &IdedExpr) -> bool {
    match &value.expr {
        Expr::Literal(LiteralValue::String(text)) => text.inner().len() <= BYTES_PER_STEP,
        Expr::Literal(LiteralValue::Bytes(bytes)) => bytes.inner().len() <= BYTES_PER_STEP,
        Expr::Literal(_) | Expr::List(_) | Expr::Map(_) => true,
        // The contents of a loop's accumulator were charged when they were added, and `optional` in
        // `optional.of(x)` is not a value.
        Expr::Ident(name) => name.starts_with('@') || name == "optional",
        _ => false,
    }
}

/// Wraps a value in a call to one of the metering functions.
fn wrap_in_call(function: &str, value: &mut IdedExpr, steps: Option<IdedExpr>) {
    let id = value.id;
    let budget = IdedExpr { id, expr: Expr::Ident(VARIABLE.to_owned()) };
    let args = [budget, std::mem::take(value)].into_iter().chain(steps).collect();
    let call = CallExpr { func_name: function.to_owned(), target: None, args };
    *value = IdedExpr { id, expr: Expr::Call(call) };
}
