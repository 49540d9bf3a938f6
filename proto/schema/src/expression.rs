//! CEL expressions with a bounded cost.

pub mod budget;
pub mod tree;
