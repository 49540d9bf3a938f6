//! The node agent: reads its configuration, registers the node, and connects the crates that run
//! the pods bound to it.

pub mod agent;
pub mod config;
pub mod identity;
pub mod simulate;
