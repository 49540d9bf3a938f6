//! Checkers of recorded histories. Pure: the same history always gets the same verdict.
//!
//! There are two independent linearizability checkers. [`witness`] trusts the revisions that the
//! registry reported and verifies in O(n log n) that they explain every response. [`search`]
//! considers each object separately and searches for any order that explains its responses. A
//! history is valid only if both accept it.

pub mod authorizer;
pub mod coverage;
pub mod evidence;
pub mod generate;
pub mod guarantees;
pub mod pairs;
pub mod permissions;
pub mod quotas;
pub mod rejections;
pub mod relists;
pub mod revocations;
pub mod search;
pub mod selections;
pub mod sets;
pub mod shortest;
pub mod stale_reads;
pub mod watches;
pub mod witness;

use std::fmt;

use crate::history::Operation;

/// The result of a checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The history satisfies the guarantee.
    Valid,
    /// The history violates the guarantee.
    Invalid(Explanation),
    /// The checker could not decide. Tests treat this as a failure too.
    Unknown(String),
}

impl Verdict {
    /// Returns whether the verdict is `Valid`.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        *self == Self::Valid
    }

    /// Returns the worse of two verdicts, or `self` if they are equally bad.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Invalid(_), _) => self,
            (_, Self::Invalid(_)) => other,
            (Self::Unknown(_), _) => self,
            _ => other,
        }
    }
}

/// The reason why a history is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The violation, in one sentence.
    pub problem: String,
    /// The operations that show the violation. For a search, these are the end of the longest valid
    /// order.
    pub operations: Vec<Operation>,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.problem)?;
        self.operations.iter().try_for_each(|operation| writeln!(f, "  {operation:?}"))
    }
}

/// Returns an invalid verdict that cites no register operations.
#[must_use]
pub fn violation(problem: impl Into<String>) -> Verdict {
    invalid(problem, [])
}

fn invalid<'a>(
    problem: impl Into<String>,
    operations: impl IntoIterator<Item = &'a Operation>,
) -> Verdict {
    Verdict::Invalid(Explanation {
        problem: problem.into(),
        operations: operations.into_iter().cloned().collect(),
    })
}

/// Runs both linearizability checkers, and shrinks a counterexample to as few operations as
/// possible.
#[must_use]
pub fn linearizable(operations: &[Operation]) -> Verdict {
    let searched = match search::check(operations, search::Budget::default()) {
        Verdict::Invalid(explanation) => {
            Verdict::Invalid(shrink_explanation(operations, explanation))
        }
        other => other,
    };
    searched.and(witness::check(operations))
}

fn shrink_explanation(operations: &[Operation], explanation: Explanation) -> Explanation {
    let key = explanation.operations.last().map(|operation| &operation.key);
    let object_operations: Vec<Operation> =
        operations.iter().filter(|operation| Some(&operation.key) == key).cloned().collect();
    match shortest::shortest(&object_operations) {
        shrunk if shrunk.is_empty() => explanation,
        operations => Explanation { operations, ..explanation },
    }
}

#[cfg(test)]
mod tests;
