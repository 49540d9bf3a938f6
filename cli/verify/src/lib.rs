//! Black-box verification of a cluster's guarantees: workload clients that record a history, and
//! checkers for that history. The chaos tests and `bossctl verify` use it, and inject any faults
//! themselves.

pub mod run;

pub mod api;
pub mod records;
pub mod workload;

pub mod checkers;
pub mod history;
pub mod shrink;
