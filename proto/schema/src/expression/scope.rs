//! Evaluates the expressions of a ValidatingAdmissionPolicy, which share inputs, variables and a budget.

use std::collections::HashMap;

use cel::{
    Context, ExecutionError, IdedExpr, Value as Cel,
    common::{
        ast::{Expr, LiteralValue},
        value::Val,
    },
};
use serde_json::Value;

use super::{
    Budget, Expression, ExpressionError, Parsed, Type, check, new_budget, new_context,
    tree::visit_children_mut, values,
};

/// The type that an expression must evaluate to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResultType {
    /// Any value.
    Any,
    /// A boolean.
    Bool,
    /// A string or null.
    String,
}

/// The values that a series of expressions can read.
pub struct Scope<'v> {
    context: Context<'v, 'v>,
    budget: Budget,
    /// The errors of variables, which count only where the variable is read.
    failures: HashMap<String, String>,
}

impl<'v> Scope<'v> {
    /// Compiles an expression that reads `inputs` by their names, and `variables` as `variables.NAME`.
    pub fn compile(
        source: &str,
        inputs: &[&str],
        variables: &[&str],
        result: ResultType,
    ) -> Result<Expression, ExpressionError> {
        let mut parsed = Parsed::new(source)?;
        flatten_variables(&mut parsed.tree, variables);
        let variables: Vec<String> = variables.iter().copied().map(qualified).collect();
        let names = inputs.iter().copied().chain(variables.iter().map(String::as_str));
        let declared: Vec<_> = names.map(|name| (name, Type::Dynamic)).collect();
        let result = match result {
            ResultType::Any => check::ANY,
            ResultType::Bool => "bool",
            ResultType::String => "string",
        };
        check::analyze(&parsed, &declared, result)?;
        Ok(Expression::new(&parsed))
    }

    /// Creates a scope with a full budget.
    #[must_use]
    pub fn new(inputs: &[(&str, &'v Value)]) -> Self {
        let budget = new_budget();
        let mut context = new_context(&budget);
        for &(name, value) in inputs {
            context.add_variable_as_val(name, values::to_cel(value, None));
        }
        Self { context, budget, failures: HashMap::new() }
    }

    /// Evaluates a variable for the expressions that follow.
    pub fn define(&mut self, name: &str, expression: &Expression) {
        let value = self.evaluate(expression).and_then(|value| {
            Box::<dyn Val>::try_from(value).map_err(|error| self.describe(&error))
        });
        match value {
            Ok(value) => self.context.add_variable_as_val(qualified(name), value),
            Err(error) => {
                let message = format!("composited variable {name:?} fails to evaluate: {error}");
                self.failures.insert(qualified(name), message);
            }
        }
    }

    /// Evaluates a condition.
    pub fn is_true(&self, expression: &Expression) -> Result<bool, ExpressionError> {
        match self.evaluate(expression)? {
            Cel::Bool(result) => Ok(result),
            _ => Err(ExpressionError::Evaluate("the result is not a bool".to_owned())),
        }
    }

    /// Evaluates a string, and trims it. Null is the empty string.
    pub fn text(&self, expression: &Expression) -> Result<String, ExpressionError> {
        match self.evaluate(expression)? {
            Cel::String(text) => Ok(text.trim().to_owned()),
            Cel::Null => Ok(String::new()),
            _ => Err(ExpressionError::Evaluate("the result is not a string".to_owned())),
        }
    }

    fn evaluate(&self, expression: &Expression) -> Result<Cel, ExpressionError> {
        let result = self.context.resolve(&expression.metered);
        if self.budget.is_exhausted() {
            return Err(ExpressionError::TooCostly);
        }
        result.map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &ExecutionError) -> ExpressionError {
        let message = match error {
            ExecutionError::NoSuchKey(key) => Some(format!("no such key: {key}")),
            ExecutionError::UndeclaredReference(name) => self.failures.get(name.as_str()).cloned(),
            _ => None,
        };
        ExpressionError::Evaluate(message.unwrap_or_else(|| error.to_string()))
    }
}

fn qualified(variable: &str) -> String {
    format!("variables.{variable}")
}

/// Makes each `variables.NAME` one identifier, so that variables are declared and fail one by one.
fn flatten_variables(tree: &mut IdedExpr, declared: &[&str]) {
    visit_children_mut(tree, &mut |child| flatten_variables(child, declared));
    if let Expr::Select(select) = &tree.expr
        && matches!(&select.operand.expr, Expr::Ident(name) if name == "variables")
    {
        tree.expr = if select.test && declared.contains(&select.field.as_str()) {
            Expr::Literal(LiteralValue::Boolean(true.into()))
        } else {
            Expr::Ident(qualified(&select.field))
        };
    }
}
