//! CEL expressions with the Kubernetes libraries and a bounded cost. Admission policies share
//! [`budget`] and [`tree`].

pub mod budget;
pub(crate) mod check;
mod library;
mod parse;
mod scope;
#[cfg(test)]
mod tests;
pub mod tree;
pub(crate) mod values;

use cel::{Context, IdedExpr, Value as Cel};
use serde_json::Value;

pub(crate) use self::parse::Parsed;
pub use self::scope::{ResultType, Scope};
use self::{budget::Budget, check::Type};

/// The number of steps for all rules of one object, or for one [`Expression::is_true`].
const STEPS_MAX: i64 = 10_000_000;

/// The reason why an expression cannot be compiled or evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// The expression has a syntax or type error, or exceeds a limit.
    #[error("compilation failed: {0}")]
    Compile(String),
    /// The expression failed on this input.
    #[error("{0}")]
    Evaluate(String),
    /// The evaluation took too many steps.
    #[error("cost limit exceeded")]
    TooCostly,
}

/// A compiled expression.
#[derive(Debug)]
pub struct Expression {
    metered: IdedExpr,
}

impl Expression {
    /// Compiles a condition on variables of any type.
    pub fn compile(source: &str, variables: &[&str]) -> Result<Self, ExpressionError> {
        let parsed = Parsed::new(source)?;
        let variables: Vec<_> = variables.iter().map(|name| (*name, Type::Dynamic)).collect();
        check::analyze(&parsed, &variables, "bool")?;
        Ok(Self::new(&parsed))
    }

    /// Evaluates the condition.
    pub fn is_true(&self, variables: &[(&str, &Value)]) -> Result<bool, ExpressionError> {
        let budget = new_budget();
        let mut context = new_context(&budget);
        for (name, value) in variables {
            context.add_variable_as_val(*name, values::to_cel(value, None));
        }
        self.evaluate_condition(&context, &budget)
    }

    pub(crate) fn new(parsed: &Parsed) -> Self {
        let mut metered = parsed.tree.clone();
        library::link(&mut metered);
        budget::meter_repeated(&mut metered);
        Self { metered }
    }

    pub(crate) fn evaluate(
        &self,
        context: &Context<'_, '_>,
        budget: &Budget,
    ) -> Result<Cel, ExpressionError> {
        let result = context.resolve(&self.metered);
        if budget.is_exhausted() {
            return Err(ExpressionError::TooCostly);
        }
        result.map_err(|error| ExpressionError::Evaluate(error.to_string()))
    }

    pub(crate) fn evaluate_condition(
        &self,
        context: &Context<'_, '_>,
        budget: &Budget,
    ) -> Result<bool, ExpressionError> {
        match self.evaluate(context, budget)? {
            Cel::Bool(result) => Ok(result),
            _ => Err(ExpressionError::Evaluate("the result is not a bool".to_owned())),
        }
    }
}

pub(crate) fn new_budget() -> Budget {
    Budget::new(STEPS_MAX)
}

pub(crate) fn new_context<'v>(budget: &Budget) -> Context<'v, 'v> {
    let mut context = Context::with_env(library::ENVIRONMENT.clone());
    context.add_variable_as_val(budget::VARIABLE, Box::new(budget.clone()));
    context
}
