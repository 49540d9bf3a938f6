//! Checks the names and types in an expression, and estimates its worst-case cost.
//!
//! Both are partial, so that they reject nothing that Kubernetes accepts: an unknown type passes
//! every check, and the estimate is a lower bound of Kubernetes'. The budget limits the real cost.

use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators};

use super::{ExpressionError, Parsed, library, tree::visit_children};
use crate::{
    constraint::Constraint,
    node::{Node, RESOURCE_FIELDS},
    pattern,
};

/// The request size from which Kubernetes derives the size of a value that has no limit.
const REQUEST_BYTES: u64 = (3 << 20) - 2;
/// The result type that every expression has.
pub(super) const ANY: &str = "dyn";
const TYPE_NAMES: &str =
    "bool bytes double google int list map null_type optional_type string type uint";
const COMPARISONS: [&str; 6] = [
    operators::EQUALS,
    operators::NOT_EQUALS,
    operators::LESS,
    operators::LESS_EQUALS,
    operators::GREATER,
    operators::GREATER_EQUALS,
];

/// The static type of a subexpression.
#[derive(Clone, Copy)]
pub(crate) enum Type<'s> {
    Dynamic,
    Bool,
    Number,
    /// A string of at most this many bytes.
    String(u64),
    /// An object, a map or a list.
    Composite(&'s Node),
}

impl<'s> Type<'s> {
    pub(crate) fn of(node: &'s Node) -> Self {
        let is_enum = |constraint: &Constraint| matches!(constraint, Constraint::Enum(_));
        match node.type_name {
            _ if node.is_int_or_string || node.format.is_some() => Self::Dynamic,
            "boolean" => Self::Bool,
            "integer" | "number" => Self::Number,
            "string" if node.constraints.iter().any(is_enum) => Self::String(1),
            "string" => Self::String(node.max_size().unwrap_or(REQUEST_BYTES)),
            "array" | "object" => Self::Composite(node),
            _ => Self::Dynamic,
        }
    }

    fn name(self) -> Option<&'static str> {
        match self {
            Self::Dynamic => None,
            Self::Bool => Some("bool"),
            Self::Number => Some("number"),
            Self::String(_) => Some("string"),
            Self::Composite(node) => Some(node.type_name),
        }
    }
}

/// The number of values of this schema that fit into a request.
pub(crate) fn max_occurrences(node: &Node) -> u64 {
    REQUEST_BYTES / (min_serialized_size(node) + 1)
}

fn min_serialized_size(node: &Node) -> u64 {
    let field_size = |(name, field): &(String, Node)| {
        let is_needed = field.default.is_none() && node.required.contains(name);
        if is_needed { name.len() as u64 + 4 + min_serialized_size(field) } else { 0 }
    };
    match node.type_name {
        "integer" | "number" => 1,
        "boolean" => 4,
        // A timestamp has the longest minimum of all formats.
        _ if node.format.is_some() => 22,
        _ => 2 + node.properties.iter().map(field_size).sum::<u64>(),
    }
}

/// The result of checking an expression.
#[derive(Default)]
pub(crate) struct Analysis {
    pub(crate) cost: u64,
    pub(crate) reads_old_self: bool,
}

/// Checks an expression whose result must have the named type.
pub(crate) fn analyze<'a>(
    parsed: &'a Parsed,
    variables: &[(&'a str, Type<'a>)],
    result: &str,
) -> Result<Analysis, ExpressionError> {
    let mut checker = Checker { scope: variables.to_vec(), reads_old_self: false };
    let (found, cost) = checker.visit(&parsed.tree)?;
    if result != ANY && found.name().is_some_and(|name| name != result) {
        return Err(ExpressionError::Compile(format!(
            "the expression must evaluate to a {result}"
        )));
    }
    Ok(Analysis { cost, reads_old_self: checker.reads_old_self })
}

struct Checker<'a> {
    scope: Vec<(&'a str, Type<'a>)>,
    reads_old_self: bool,
}

/// The type and the cost of a subexpression.
type Estimate<'a> = (Type<'a>, u64);

impl<'a> Checker<'a> {
    fn visit(&mut self, tree: &'a IdedExpr) -> Result<Estimate<'a>, ExpressionError> {
        Ok(match &tree.expr {
            Expr::Literal(LiteralValue::Boolean(_)) => (Type::Bool, 0),
            Expr::Literal(LiteralValue::Int(_) | LiteralValue::Double(_)) => (Type::Number, 0),
            Expr::Literal(LiteralValue::String(text)) => {
                (Type::String(text.inner().chars().count() as u64), 0)
            }
            Expr::Ident(name) => (self.variable(name)?, 1),
            Expr::Select(select) => {
                let (operand, cost) = self.visit(&select.operand)?;
                let field = field_type(operand, &select.field)?;
                (if select.test { Type::Bool } else { field }, cost)
            }
            Expr::Comprehension(comprehension) => self.visit_loop(comprehension)?,
            Expr::Call(call) => estimate_call(call, &self.visit_operands(tree)?)?,
            Expr::Struct(message) => return Err(undeclared(&message.type_name)),
            _ => (Type::Dynamic, total_cost(&self.visit_operands(tree)?)),
        })
    }

    fn visit_operands(&mut self, tree: &'a IdedExpr) -> Result<Vec<Estimate<'a>>, ExpressionError> {
        let mut operands = Vec::new();
        visit_children(tree, &mut |child| operands.push(self.visit(child)));
        operands.into_iter().collect()
    }

    fn variable(&mut self, name: &str) -> Result<Type<'a>, ExpressionError> {
        self.reads_old_self |= name == "oldSelf";
        match self.scope.iter().rfind(|(declared, _)| *declared == name) {
            Some((_, variable)) => Ok(*variable),
            None if TYPE_NAMES.split(' ').any(|type_name| type_name == name) => Ok(Type::Dynamic),
            None => Err(undeclared(name)),
        }
    }

    fn visit_loop(
        &mut self,
        parts: &'a ComprehensionExpr,
    ) -> Result<Estimate<'a>, ExpressionError> {
        let (range, range_cost) = self.visit(&parts.iter_range)?;
        let (accumulator, _) = self.visit(&parts.accu_init)?;
        let (item, iterations) = match range {
            Type::Composite(node) => match (node.items(), &node.additional_properties) {
                (Some(items), _) => {
                    (Type::of(items), node.max_size().unwrap_or(max_occurrences(items)))
                }
                (None, Some(values)) => {
                    let entries = REQUEST_BYTES / (min_serialized_size(values) + 6);
                    (Type::String(0), node.max_size().unwrap_or(entries))
                }
                (None, None) => (Type::Dynamic, 0),
            },
            _ => (Type::Dynamic, 0),
        };
        self.scope
            .extend([(parts.iter_var.as_str(), item), (parts.accu_var.as_str(), accumulator)]);
        let step_cost = total_cost(&[self.visit(&parts.loop_cond)?, self.visit(&parts.loop_step)?]);
        let (result, _) = self.visit(&parts.result)?;
        self.scope.truncate(self.scope.len() - 2);
        Ok((result, step_cost.saturating_mul(iterations).saturating_add(range_cost)))
    }
}

fn undeclared(name: &str) -> ExpressionError {
    ExpressionError::Compile(format!("undeclared reference to '{name}'"))
}

fn total_cost(estimates: &[Estimate<'_>]) -> u64 {
    estimates.iter().fold(0, |total, (_, cost)| total.saturating_add(*cost))
}

fn field_type<'s>(operand: Type<'s>, name: &str) -> Result<Type<'s>, ExpressionError> {
    let field = match operand {
        Type::Dynamic => Some(Type::Dynamic),
        Type::Composite(node) if node.is_resource && RESOURCE_FIELDS.contains(&name) => {
            Some(Type::Dynamic)
        }
        Type::Composite(node) => node.field(name).map(Type::of),
        _ => None,
    };
    field.ok_or_else(|| ExpressionError::Compile(format!("undefined field '{name}'")))
}

fn estimate_call<'s>(
    call: &CallExpr,
    operands: &[Estimate<'s>],
) -> Result<Estimate<'s>, ExpressionError> {
    let name = call.func_name.as_str();
    if name.starts_with(char::is_alphabetic) && !library::has_function(name) {
        return Err(undeclared(name));
    }
    if let ("matches" | "find" | "findAll", Some(_), [first, ..]) =
        (name, &call.target, &*call.args)
        && let Expr::Literal(LiteralValue::String(source)) = &first.expr
    {
        pattern::compile(source.inner())
            .map_err(|error| ExpressionError::Compile(error.to_string()))?;
    }
    let (result, cost) = match (name, operands) {
        (operators::CONDITIONAL, [(_, condition), (_, yes), (_, no)]) => {
            return Ok((Type::Dynamic, condition.saturating_add(*yes.max(no))));
        }
        (_, [(left, _), (right, _)]) if COMPARISONS.contains(&name) => {
            if let Some((left, right)) =
                left.name().zip(right.name()).filter(|names| names.0 != names.1)
            {
                return Err(ExpressionError::Compile(format!(
                    "found no matching overload for '{name}' applied to '({left}, {right})'"
                )));
            }
            (Type::Bool, 0)
        }
        ("contains" | "matches", [(Type::String(text), _), (Type::String(needle), _)]) => {
            (Type::Bool, (text / 10).saturating_mul(needle.div_ceil(10)))
        }
        (operators::INDEX, [(Type::Composite(node), _), _]) => {
            let element = node.items().or(node.additional_properties.as_deref());
            (element.map_or(Type::Dynamic, Type::of), 1)
        }
        ("size", _) | (operators::ADD, [(Type::Number, _), _]) => (Type::Number, 1),
        _ => (Type::Dynamic, 0),
    };
    Ok((result, total_cost(operands).saturating_add(cost)))
}
