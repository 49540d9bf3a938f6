//! The structural schemas of custom resources.

pub mod expression;
