//! Admission policies: CEL expressions and the built-in profiles. The servers evaluate them for
//! every write and `bossctl policy test` evaluates them for files, with the same results. Pure: no
//! network, storage or clock.

mod compile;
mod evaluate;
mod matching;
pub mod profile;
mod static_checks;
#[cfg(test)]
mod tests;
mod variables;

pub use self::{
    compile::{Action, OnFailure, Params, Policy, Problem},
    evaluate::{FindParams, Finding, Outcome, Review, mutate, validate},
    matching::{Caller, Operation, Write},
};
