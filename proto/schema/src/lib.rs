//! The structural schemas of custom resources: pruning, defaulting, validation and CEL rules, with
//! the results of the Kubernetes API server. Pure: no I/O and no clock.

mod compile;
mod constraint;
mod error;
pub mod expression;
mod format;
mod node;
mod normalize;
pub mod pattern;
mod rule;
#[cfg(test)]
mod tests;
mod validate;

use serde_json::Value;

pub use self::{
    error::{FieldError, Reason},
    expression::{Expression, ExpressionError},
    node::{ListType, Node},
};

/// The compiled schema of one version of a custom resource.
#[derive(Debug)]
pub struct Schema {
    root: Node,
}

impl Schema {
    /// Compiles an `openAPIV3Schema`. The fields of the errors are relative to it.
    pub fn compile(source: &Value) -> Result<Self, Vec<FieldError>> {
        compile::compile(source).map(|root| Self { root })
    }

    /// The schema of the whole object.
    #[must_use]
    pub fn root(&self) -> &Node {
        &self.root
    }

    /// Removes unknown fields and returns their paths. Also removes nulls that are neither allowed
    /// nor replaced by a default.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        normalize::prune(&self.root, object)
    }

    /// Sets missing fields to their defaults, and returns whether the object changed.
    pub fn apply_defaults(&self, object: &mut Value) -> bool {
        normalize::apply_defaults(&self.root, object)
    }

    /// Validates a pruned and defaulted object. An update may keep an invalid value unchanged, so
    /// that a stricter schema does not lock existing objects.
    #[must_use]
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        validate::validate(&self.root, new, old, &expression::new_budget())
    }
}
